//! A session against rustls's buffered interface, which earlier releases use.

use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use rustls::client::UnbufferedClientConnection;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CipherSuiteCommon, CryptoProvider};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::UnbufferedServerConnection;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    AlertDescription, ClientConfig, ClientConnection, DigitallySignedStruct, Error, ServerConfig,
    ServerConnection, SignatureScheme, SupportedCipherSuite, Tls13CipherSuite,
};

use super::provider;
use super::session::{Connection, Session};
use crate::{Family, IoVector, Stream};

const ROUNDS_MAX: usize = 10_000;
/// PKCS #8 for an Ed25519 key, without the 32 bytes of the key.
const KEY_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// Certificates are tested from Python, which can make them.
#[derive(Debug)]
struct TrustAll;

impl ServerCertVerifier for TrustAll {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        unreachable!("only TLS 1.3 is offered")
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}

/// A provider whose keys must be replaced after so many records.
fn provider_with_limit(records: u64) -> Arc<CryptoProvider> {
    let mut provider = (*provider()).clone();
    let suite = provider.cipher_suites[0].tls13().expect("TLS 1.3");
    let common = CipherSuiteCommon {
        confidentiality_limit: records,
        ..suite.common
    };
    let limited = Box::leak(Box::new(Tls13CipherSuite { common, ..*suite }));
    provider.cipher_suites = vec![SupportedCipherSuite::Tls13(limited)];
    Arc::new(provider)
}

struct Bed {
    ours: Stream,
    peer: rustls::Connection,
    socket: UnixStream,
    /// The plaintext that each side has received.
    ours_received: Vec<u8>,
    peer_received: Vec<u8>,
    /// The sizes of the records that the peer has received.
    records: Vec<usize>,
    partial_record: Vec<u8>,
}

impl Bed {
    /// The certificate spans several records.
    fn new(is_client: bool, records_max: u64) -> Self {
        let provider = provider_with_limit(records_max);
        let key = PrivateKeyDer::Pkcs8([KEY_PREFIX, &[7; 32]].concat().into());
        let key = provider.key_provider.load_private_key(key).expect("a key");
        let certified = CertifiedKey::new(vec![vec![1; 40_000].into()], key);
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .expect("TLS 1.3")
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(TrustAll))
            .with_no_client_auth();
        let (server, client) = (Arc::new(server), Arc::new(client));
        let name = ServerName::try_from("node").expect("a name");
        let (ours, mut peer): (_, rustls::Connection) = match is_client {
            true => (
                UnbufferedClientConnection::new(client, name).map(Connection::Client),
                ServerConnection::new(server).expect("a server").into(),
            ),
            false => (
                UnbufferedServerConnection::new(server).map(Connection::Server),
                ClientConnection::new(client, name)
                    .expect("a client")
                    .into(),
            ),
        };
        peer.set_buffer_limit(None);
        let (own, socket) = UnixStream::pair().expect("sockets");
        socket.set_nonblocking(true).expect("a socket");
        let stream = Stream::from_descriptor(own.into(), Family::Unix).expect("a stream");
        Self {
            ours: stream.with_session(Session::new(ours.expect("a connection"))),
            peer,
            socket,
            ours_received: Vec::new(),
            peer_received: Vec::new(),
            records: Vec::new(),
            partial_record: Vec::new(),
        }
    }

    fn established(is_client: bool) -> Self {
        let mut bed = Self::new(is_client, 1 << 24);
        for _ in 0..10 {
            bed.run_peer().expect("a handshake");
            bed.read(1).expect("a handshake");
        }
        assert!(!bed.peer.is_handshaking());
        bed.records.clear();
        bed
    }

    /// Lets the peer receive what has arrived, and send what the socket takes.
    fn run_peer(&mut self) -> Result<(), Error> {
        let mut arrived = Vec::new();
        let _ = self.socket.read_to_end(&mut arrived);
        let mut rest = arrived.as_slice();
        while !rest.is_empty() {
            self.peer.read_tls(&mut rest).expect("room");
            self.peer.process_new_packets()?;
            let _ = self.peer.reader().read_to_end(&mut self.peer_received);
        }
        self.partial_record.extend(arrived);
        while let [_, _, _, high, low, body @ ..] = self.partial_record.as_slice()
            && let bytes = usize::from(u16::from_be_bytes([*high, *low]))
            && bytes <= body.len()
        {
            self.records.push(bytes);
            self.partial_record.drain(..5 + bytes);
        }
        while self.peer.wants_write() && self.peer.write_tls(&mut self.socket).is_ok() {}
        Ok(())
    }

    /// Returns whether the stream is still open.
    fn read(&mut self, bytes: usize) -> io::Result<bool> {
        let mut room = vec![0; bytes];
        let pieces: Vec<_> = room.chunks_mut(7_001).map(IoVector::of_mut).collect();
        // SAFETY: the room is borrowed for the call.
        match unsafe { self.ours.read_into(&pieces) } {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(true),
            result => result.map(|read| {
                self.ours_received.extend(&room[..read]);
                read > 0
            }),
        }
    }

    fn write(&self, bytes: &[u8], piece_bytes: usize) -> usize {
        let pieces: Vec<_> = bytes.chunks(piece_bytes).map(IoVector::of).collect();
        // SAFETY: the bytes are borrowed for the call.
        match unsafe { self.ours.write_from(&pieces) } {
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            result => result.expect("a connection"),
        }
    }

    /// The records that the peer would send for `plaintext`.
    fn ciphertext(&mut self, plaintext: &[u8]) -> Vec<u8> {
        self.peer.writer().write_all(plaintext).expect("room");
        let mut bytes = Vec::new();
        while self.peer.wants_write() {
            self.peer.write_tls(&mut bytes).expect("room");
        }
        bytes
    }
}

fn pattern(bytes: u32) -> Vec<u8> {
    (0..bytes)
        .map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8)
        .collect()
}

#[test]
fn bytes_pass_both_ways_through_full_sockets_and_key_updates() {
    let bytes = pattern(9 << 20);
    for (is_client, records_max) in [(true, 1 << 24), (false, 1 << 24), (true, 40), (false, 40)] {
        let mut bed = Bed::new(is_client, records_max);
        let (mut written, mut peer_written, mut round) = (0, 0, 0);
        while bed.ours_received.len() < bytes.len() || bed.peer_received.len() < bytes.len() {
            round += 1;
            assert!(round < ROUNDS_MAX, "the transfer has stalled");
            let piece_bytes = [100_000, 300, 16_384, 4_095, 16_385][round % 5];
            written += bed.write(&bytes[written..], piece_bytes);
            let end = bytes.len().min(peer_written + 150_000);
            peer_written += bed
                .peer
                .writer()
                .write(&bytes[peer_written..end])
                .expect("room");
            bed.run_peer().expect("valid records");
            assert!(
                bed.read([1, 500_000, 72, 20_000][round % 4])
                    .expect("valid records")
            );
            bed.ours.flush().expect("a connection");
        }
        assert!(bed.ours_received == bytes && bed.peer_received == bytes);
    }
}

#[test]
fn a_key_is_replaced_before_its_limit() {
    const KEY_UPDATE_BYTES: usize = 5 + 17;
    let mut bed = Bed::new(true, 40);
    for _ in 0..30 {
        bed.run_peer().expect("valid records");
        bed.read(1).expect("valid records");
        bed.write(&pattern(200_000), 200_000);
    }
    let runs: Vec<_> = bed.records.split(|it| *it == KEY_UPDATE_BYTES).collect();
    assert!(runs.len() > 5, "{:?}", bed.records);
    assert!(runs[1..].iter().all(|run| run.len() <= 40), "{runs:?}");
}

#[test]
fn a_short_write_means_a_full_socket_and_small_pieces_share_records() {
    let mut bed = Bed::established(true);
    assert_eq!(bed.write(&pattern(10_000), 10), 10_000);
    bed.run_peer().expect("valid records");
    assert_eq!(bed.records, [10_000 + 17]);
    let bytes = pattern(32 << 20);
    assert!(bed.write(&bytes, 1 << 20) < bytes.len());
    assert!(bed.ours.has_unsent() && !bed.ours.flush().expect("a connection"));
    assert_eq!(bed.write(&bytes, 1 << 20), 0);
}

#[test]
fn records_may_arrive_byte_by_byte_and_close_notify_ends_the_stream() {
    for is_client in [true, false] {
        let mut bed = Bed::established(is_client);
        let mut bytes = bed.ciphertext(b"first");
        bed.peer.refresh_traffic_keys().expect("a key update");
        bytes.extend(bed.ciphertext(b" second"));
        for byte in bytes {
            bed.socket.write_all(&[byte]).expect("room");
            assert!(bed.read(100).expect("valid records"));
            assert_eq!(bed.write(b"x", 1), 1);
            bed.run_peer().expect("valid records");
        }
        bed.peer.writer().write_all(b" third").expect("room");
        bed.peer.send_close_notify();
        bed.run_peer().expect("valid records");
        bed.socket.write_all(b"ignored").expect("room");
        assert!(bed.read(2).expect("valid records"));
        assert_eq!(bed.write(b"x", 1), 1);
        assert!(bed.read(100).expect("valid records"));
        assert!(!bed.read(100).expect("an end"));
        assert_eq!(bed.ours_received, b"first second third");
    }
}

#[test]
fn a_bad_record_ends_the_session_for_good_and_the_peer_is_told() {
    type Damage = fn(&mut Vec<u8>);
    let cases: [(Damage, AlertDescription); 4] = [
        (|it| it[20] ^= 1, AlertDescription::BadRecordMac),
        (
            |it| drop(it.drain(..5 + 100 + 17)),
            AlertDescription::BadRecordMac,
        ),
        (|it| it[3] = 0xff, AlertDescription::DecodeError),
        (|it| it[0] = 99, AlertDescription::DecodeError),
    ];
    for (number, (damage, alert)) in cases.into_iter().enumerate() {
        let mut bed = Bed::established(number % 2 == 0);
        let mut bytes = [bed.ciphertext(&[1; 100]), bed.ciphertext(&[2; 100])].concat();
        damage(&mut bytes);
        bed.socket.write_all(&bytes).expect("room");
        for _ in 0..3 {
            let error = bed.read(1000).expect_err("a bad record");
            assert_eq!(error.kind(), ErrorKind::InvalidData);
        }
        assert!(bed.ours.write(b"x").is_err() && bed.ours_received.is_empty());
        assert_eq!(bed.run_peer(), Err(Error::AlertReceived(alert)));
    }
}

#[test]
fn a_handshake_message_cannot_fill_more_than_the_buffer() {
    let mut bed = Bed::new(false, 1 << 24);
    let message = [&[1, 0, 0xff, 0xff][..], &[0; 0xfff0]].concat();
    let records: Vec<u8> = (message.iter().flat_map(|it| [22, 3, 3, 0, 1, *it])).collect();
    let error = records.chunks(30_000).find_map(|piece| {
        bed.socket.write_all(piece).expect("room");
        bed.read(1).err()
    });
    assert_eq!(error.expect("a failure").kind(), ErrorKind::InvalidData);
}
