//! The TLS state of one stream. It preserves the behaviour of a nonblocking socket, on which
//! edge-triggered callers rely: a short read means that nothing is left to read, and a short write
//! that the socket is full.
//!
//! Invariants:
//! - No plaintext is sent before the handshake has ended. Until then it is gathered.
//! - A failure of TLS is final.

use std::io::{self, IoSliceMut};
use std::os::fd::RawFd;

use rustls::client::UnbufferedClientConnection;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus, WriteTraffic,
};

use super::buffer::Buffer;
use crate::IoVector;
use crate::stream::{receive, send};

/// The most plaintext in a record.
const RECORD_BYTES: usize = 16 << 10;
/// The most plaintext that is encrypted at a time. This also bounds the unsent ciphertext.
const WRITE_BYTES: usize = 256 << 10;
/// Ciphertext that is read at a time. It also bounds a handshake message.
const READ_BYTES: usize = 128 << 10;
/// An upper bound on the bytes of a partial record that a session buffers after a short read.
pub(crate) const READ_AHEAD_BYTES_MAX: u64 = 32 << 10;

pub(crate) enum Connection {
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
}

pub(crate) struct Session {
    connection: Connection,
    /// Ciphertext from the socket, which rustls decrypts in place.
    incoming: Buffer,
    output: Output,
    /// Why the session cannot be used any more.
    failure: Option<String>,
}

#[derive(Default)]
struct Output {
    /// Ciphertext for the socket.
    outgoing: Buffer,
    /// Plaintext that was received while no reader had room for it.
    unread: Buffer,
    /// Plaintext that waits for the end of the handshake, or small pieces that will share a record.
    gathered: Vec<u8>,
    is_peer_closed: bool,
}

/// The caller's memory in one call, and the number of its bytes that have been used.
#[derive(Default)]
struct Transfer<'a, 'b> {
    targets: &'a mut [IoSliceMut<'b>],
    sources: &'a mut [&'b [u8]],
    bytes: usize,
}

#[derive(PartialEq)]
enum Step {
    Progressed,
    NeedsCiphertext,
}

impl Session {
    pub(crate) fn new(connection: Connection) -> Self {
        let mut session = Self {
            connection,
            incoming: Buffer::default(),
            output: Output::default(),
            failure: None,
        };
        // This queues a client's hello. A failure shows in the next call.
        let _ = session.process(&mut Transfer::default());
        session
    }

    /// Fills `pieces` with plaintext as far as it has arrived, and advances the handshake.
    ///
    /// # Safety
    /// Every piece must be memory that is valid for writes and used by nobody else meanwhile.
    pub(crate) unsafe fn read(&mut self, socket: RawFd, pieces: &[IoVector]) -> io::Result<usize> {
        let slice = |piece: &IoVector| {
            // SAFETY: the caller guarantees that the pieces are valid for writes and not aliased.
            IoSliceMut::new(unsafe {
                std::slice::from_raw_parts_mut(piece.address(), piece.bytes())
            })
        };
        let filled = pieces.iter().filter(|piece| piece.bytes() > 0);
        let mut targets: Vec<_> = filled.map(slice).collect();
        let mut transfer = Transfer {
            targets: &mut targets,
            ..Transfer::default()
        };
        let result = self.fill(socket, &mut transfer);
        // This sends the handshake's next message or an alert. A failure shows in the next call.
        let _ = self.flush(socket);
        match result {
            Err(error) if transfer.bytes == 0 || error.kind() == io::ErrorKind::InvalidData => {
                Err(error)
            }
            _ => Ok(transfer.bytes),
        }
    }

    /// Fills the targets, unless the stream ends first.
    fn fill(&mut self, socket: RawFd, transfer: &mut Transfer<'_, '_>) -> io::Result<()> {
        let taken = transfer.deliver(self.output.unread.bytes());
        self.output.unread.consume(taken);
        while !transfer.targets.is_empty() && !self.output.is_peer_closed {
            if self.step(transfer)? == Step::Progressed {
                continue;
            }
            let room = READ_BYTES - self.incoming.bytes().len();
            if room == 0 {
                return Err(self.fail("a handshake message is too large".into()));
            }
            match receive(socket, self.incoming.room(room))? {
                // No `close_notify` is needed: frames have lengths, so truncation is detected.
                0 => break,
                bytes => self.incoming.commit(bytes),
            }
        }
        Ok(())
    }

    /// Encrypts and sends `pieces` until the socket is full. The last bytes that it takes may have
    /// to wait for [`Session::flush`].
    ///
    /// # Safety
    /// Every piece must be memory that is valid for reads.
    pub(crate) unsafe fn write(&mut self, socket: RawFd, pieces: &[IoVector]) -> io::Result<usize> {
        let slice = |piece: &IoVector| {
            // SAFETY: the caller guarantees that the pieces are valid for reads.
            unsafe { std::slice::from_raw_parts(piece.address(), piece.bytes()) }
        };
        let filled = pieces.iter().filter(|piece| piece.bytes() > 0);
        let mut sources: Vec<_> = filled.map(slice).collect();
        let mut transfer = Transfer {
            sources: &mut sources,
            ..Transfer::default()
        };
        while self.flush(socket)? && !transfer.sources.is_empty() {
            let before = transfer.bytes;
            self.process(&mut transfer)?;
            if transfer.bytes == before && !self.has_unsent() {
                break;
            }
        }
        if transfer.bytes == 0 && !transfer.sources.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(transfer.bytes)
    }

    pub(crate) fn has_unsent(&self) -> bool {
        !self.output.outgoing.bytes().is_empty()
    }

    /// Sends waiting ciphertext. Returns false if the socket is full.
    pub(crate) fn flush(&mut self, socket: RawFd) -> io::Result<bool> {
        while self.has_unsent() {
            let outgoing = &mut self.output.outgoing;
            // SAFETY: the buffer is borrowed for the call.
            match unsafe { send(socket, &[IoVector::of(outgoing.bytes())]) } {
                Ok(bytes) => outgoing.consume(bytes),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Runs rustls until it needs input. It encrypts only after handling all complete records.
    fn process(&mut self, transfer: &mut Transfer<'_, '_>) -> io::Result<()> {
        while self.step(transfer)? == Step::Progressed {}
        Ok(())
    }

    fn step(&mut self, transfer: &mut Transfer<'_, '_>) -> io::Result<Step> {
        if let Some(reason) = &self.failure {
            return Err(failed(reason));
        }
        self.advance(transfer).map_err(|reason| self.fail(reason))
    }

    fn advance(&mut self, transfer: &mut Transfer<'_, '_>) -> Result<Step, String> {
        let (incoming, output) = (self.incoming.bytes_mut(), &mut self.output);
        let (discard, step) = match &mut self.connection {
            Connection::Client(it) => output.take(it.process_tls_records(incoming), transfer),
            Connection::Server(it) => output.take(it.process_tls_records(incoming), transfer),
        };
        self.incoming.consume(discard);
        step
    }

    /// Ends the session, and queues the alert that rustls has made for the peer.
    fn fail(&mut self, reason: String) -> io::Error {
        while self.connection.wants_write() && self.advance(&mut Transfer::default()).is_ok() {}
        failed(self.failure.insert(reason))
    }
}

impl std::fmt::Debug for Session {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Session").finish_non_exhaustive()
    }
}

impl Connection {
    fn wants_write(&self) -> bool {
        match self {
            Self::Client(it) => it.wants_write(),
            Self::Server(it) => it.wants_write(),
        }
    }
}

impl Output {
    /// Does what rustls asks for. Also returns how many bytes of ciphertext it has finished with.
    fn take<Side>(
        &mut self,
        status: UnbufferedStatus<'_, '_, Side>,
        transfer: &mut Transfer<'_, '_>,
    ) -> (usize, Result<Step, String>) {
        let mut discard = status.discard;
        let step = status.state.map_err(reason).and_then(|state| {
            match state {
                ConnectionState::ReadTraffic(mut traffic) => {
                    while let Some(record) = traffic.next_record() {
                        let record = record.map_err(reason)?;
                        discard += record.discard;
                        let taken = transfer.deliver(record.payload);
                        self.unread.append(&record.payload[taken..]);
                    }
                }
                ConnectionState::EncodeTlsData(mut message) => self.encode(&mut message)?,
                // Report the message as sent: it is queued, and later output goes behind it.
                ConnectionState::TransmitTlsData(message) => message.done(),
                ConnectionState::PeerClosed => self.is_peer_closed = true,
                ConnectionState::WriteTraffic(mut traffic) => {
                    self.encrypt_sources(&mut traffic, transfer)?;
                    return Ok(Step::NeedsCiphertext);
                }
                ConnectionState::BlockedHandshake => {
                    while let Some(piece) = transfer.next(WRITE_BYTES - self.gathered.len()) {
                        self.gathered.extend_from_slice(piece);
                    }
                    return Ok(Step::NeedsCiphertext);
                }
                other => return Err(format!("the state {other:?} is unexpected")),
            }
            Ok(Step::Progressed)
        });
        (discard, step)
    }

    fn encode<Side>(&mut self, message: &mut EncodeTlsData<'_, Side>) -> Result<(), String> {
        let mut room = 0;
        loop {
            match message.encode(self.outgoing.room(room)) {
                Err(EncodeError::InsufficientSize(it)) if it.required_size > room => {
                    room = it.required_size;
                }
                result => return result.map(|it| self.outgoing.commit(it)).map_err(reason),
            }
        }
    }

    /// Encrypts what was gathered, and then at most `WRITE_BYTES` of the sources.
    fn encrypt_sources<Side>(
        &mut self,
        traffic: &mut WriteTraffic<'_, Side>,
        transfer: &mut Transfer<'_, '_>,
    ) -> Result<(), String> {
        let end = transfer.bytes + WRITE_BYTES - self.gathered.len();
        while let Some(piece) = transfer.next(end - transfer.bytes) {
            let is_small = piece.len() < RECORD_BYTES / 4;
            if !is_small || self.gathered.len() + piece.len() > RECORD_BYTES {
                self.encrypt_gathered(traffic)?;
            }
            match is_small {
                true => self.gathered.extend_from_slice(piece),
                false => encrypt(traffic, piece, &mut self.outgoing)?,
            }
        }
        self.encrypt_gathered(traffic)
    }

    fn encrypt_gathered<Side>(
        &mut self,
        traffic: &mut WriteTraffic<'_, Side>,
    ) -> Result<(), String> {
        if !self.gathered.is_empty() {
            encrypt(traffic, &self.gathered, &mut self.outgoing)?;
            self.gathered.clear();
        }
        Ok(())
    }
}

/// Appends the records of `plaintext`, behind a key update if one is due.
fn encrypt<Side>(
    traffic: &mut WriteTraffic<'_, Side>,
    plaintext: &[u8],
    outgoing: &mut Buffer,
) -> Result<(), String> {
    let mut room = plaintext.len();
    loop {
        match traffic.encrypt(plaintext, outgoing.room(room)) {
            Err(EncryptError::InsufficientSize(it)) if it.required_size > room => {
                room = it.required_size;
            }
            result => return result.map(|it| outgoing.commit(it)).map_err(reason),
        }
    }
}

impl<'b> Transfer<'_, 'b> {
    /// Copies as much of `plaintext` to the targets as fits, and returns how much that is.
    fn deliver(&mut self, mut plaintext: &[u8]) -> usize {
        let taken = io::Read::read_vectored(&mut plaintext, self.targets).unwrap_or(0);
        IoSliceMut::advance_slices(&mut self.targets, taken);
        self.bytes += taken;
        taken
    }

    /// Takes the next contiguous bytes of the sources, at most `most` of them.
    fn next(&mut self, most: usize) -> Option<&'b [u8]> {
        let first = *self.sources.first().filter(|_| most > 0)?;
        let (piece, rest) = first.split_at(first.len().min(most));
        self.sources[0] = rest;
        if rest.is_empty() {
            self.sources = &mut std::mem::take(&mut self.sources)[1..];
        }
        self.bytes += piece.len();
        Some(piece)
    }
}

#[expect(clippy::needless_pass_by_value, reason = "used as a function value")]
fn reason(error: impl ToString) -> String {
    error.to_string()
}

fn failed(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("TLS failed: {reason}"))
}
