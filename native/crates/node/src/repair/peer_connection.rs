//! A blocking connection to another data node, with one deadline for all its requests.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::os::fd::AsFd;
use std::time::Duration;

use holdfast_transport::{Interest, Stream, host_and_port, wait};
use holdfast_wire::limits::{DEADLINE_MS_MAX, KEYS_PER_REQUEST_MAX};
use holdfast_wire::{
    AnswerStatus, BlockAnswer, BlockId, FEATURE_FLASH, FEATURE_STAMPS, GET_CHECKED, GetAnswer,
    HEADER_BYTES, Header, Hello, KeyStatus, KeysRequest, Kind, ListAnswer, ListRequest,
    RecordsAnswer, RecordsRequest, Refusal, TICKET_BYTES, TransportKind, VERSION_MAX, VERSION_MIN,
    Welcome, WireError,
};

use crate::server::shared::Shared;
use crate::{Clock, Node};

/// The maximum payload of one read, small enough to be checksummed from the CPU cache.
const PIECE_BYTES: usize = 256 << 10;
/// The pause before a retry to a peer whose cluster map is older than this node's.
const PEER_MAP_PAUSE: Duration = Duration::from_millis(5);

/// Another data node, and the ticket for connecting to it.
#[derive(Debug, Clone)]
pub struct Peer {
    /// The peer's node id.
    pub node: u64,
    /// The peer's address in the cluster map: `host:port` or `tls://host:port`.
    pub address: String,
    /// The node ticket with which the caller authenticates.
    pub ticket: [u8; TICKET_BYTES],
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error("the deadline has passed")]
    Deadline,
    #[error("the address does not resolve")]
    Address,
    #[error("{0}")]
    Stream(#[from] io::Error),
    #[error("{0}")]
    Wire(#[from] WireError),
    #[error("the peer refused the request ({status:?}): {text}")]
    Refused { status: AnswerStatus, text: String },
    #[error("the peer responded with {found:?}, expected {expected:?}")]
    Unexpected { found: Kind, expected: Kind },
    #[error("the peer's payload has {found} bytes, expected {expected}")]
    Payload { found: u64, expected: u64 },
    #[error("the peer runs a release older than 0.4.0; upgrade it")]
    Outdated,
}

/// Whoever connects to data nodes: another data node, or a metadata node that takes a census.
pub(crate) trait Origin: Sync {
    fn clock(&self) -> &Clock;
    /// Starts TLS on a stream to the peer at `address`, if that address asks for it.
    fn secure(&self, stream: Stream, address: &str) -> io::Result<Stream>;
    /// The ids of the cluster and of the caller.
    fn ids(&self) -> ([u8; 16], [u8; 16]);
    fn map_epoch(&self) -> u64;
}

impl Origin for Shared {
    fn clock(&self) -> &Clock {
        &self.clock
    }

    fn secure(&self, stream: Stream, address: &str) -> io::Result<Stream> {
        self.tls.connect(stream, address)
    }

    fn ids(&self) -> ([u8; 16], [u8; 16]) {
        let identity = &self.config.identity;
        let mut client = [0; 16];
        client[..8].copy_from_slice(&identity.node.to_le_bytes());
        client[8..].copy_from_slice(&identity.incarnation.to_le_bytes());
        (identity.cluster, client)
    }

    fn map_epoch(&self) -> u64 {
        self.route().epoch()
    }
}

impl Node {
    /// Connects to a peer as a client would, and returns the microseconds until its response. A
    /// refusal counts as a response. Blocks the calling thread.
    ///
    /// # Errors
    /// Why the peer did not respond.
    pub fn probe_peer(&self, peer: &Peer, deadline_ms: u32) -> Result<u64, String> {
        let began_us = self.shared.clock.monotonic_us();
        let deadline_us = began_us + u64::from(deadline_ms) * 1000;
        match PeerConnection::open(&*self.shared, peer, deadline_us) {
            Ok(_) | Err(PeerError::Refused { .. }) => {
                Ok(self.shared.clock.monotonic_us() - began_us)
            }
            Err(error) => Err(error.to_string()),
        }
    }
}

/// One connection to a peer, one request at a time, every wait bounded by one deadline.
pub(crate) struct PeerConnection<'a> {
    stream: Stream,
    origin: &'a dyn Origin,
    deadline_us: u64,
    next_request: u32,
}

impl<'a> PeerConnection<'a> {
    /// Connects to the first of the peer's addresses that accepts, and says hello with a node
    /// ticket.
    pub(crate) fn open(
        origin: &'a dyn Origin,
        peer: &Peer,
        deadline_us: u64,
    ) -> Result<Self, PeerError> {
        let addresses = host_and_port(&peer.address).to_socket_addrs();
        let addresses: Vec<_> = addresses.map_err(|_| PeerError::Address)?.collect();
        let mut result = Err(PeerError::Address);
        for (tried, address) in addresses.iter().enumerate() {
            // Split the time, so that an address that drops packets leaves some for the others.
            let now_us = origin.clock().monotonic_us();
            let share_us = deadline_us.saturating_sub(now_us) / (addresses.len() - tried) as u64;
            result = Self::connect(origin, *address, now_us + share_us);
            if result.is_ok() {
                break;
            }
        }
        let mut connection = result?;
        connection.stream = origin.secure(connection.stream, &peer.address)?;
        connection.deadline_us = deadline_us;
        connection.hello(peer)?;
        Ok(connection)
    }

    fn connect(
        origin: &'a dyn Origin,
        address: SocketAddr,
        deadline_us: u64,
    ) -> Result<Self, PeerError> {
        let stream = Stream::connect_tcp(address)?;
        let connection = Self {
            stream,
            origin,
            deadline_us,
            next_request: 1,
        };
        connection.wait(Interest::Writable)?;
        connection.stream.connect_result()?;
        Ok(connection)
    }

    fn hello(&mut self, peer: &Peer) -> Result<(), PeerError> {
        let (cluster, client) = self.origin.ids();
        let hello = Hello {
            version_min: VERSION_MIN,
            version_max: VERSION_MAX,
            features: FEATURE_STAMPS | FEATURE_FLASH,
            cluster,
            node: peer.node,
            client,
            transport: TransportKind::Tcp,
            ticket: peer.ticket,
        };
        let mut body = Vec::new();
        hello.encode(&mut body);
        self.send(Kind::Hello, &body)?;
        let (header, body) = self.frame()?;
        if header.kind != Kind::HelloAnswer {
            return Err(refusal(&header, &body, Kind::HelloAnswer));
        }
        let welcome = Welcome::decode(&body)?;
        if header.status != AnswerStatus::Ok {
            return Err(PeerError::Refused {
                status: header.status,
                text: welcome.text,
            });
        }
        if welcome.features & FEATURE_STAMPS == 0 {
            return Err(PeerError::Outdated);
        }
        Ok(())
    }

    /// Fetches one page of the peer's cache blocks.
    pub(crate) fn list(&mut self, request: &ListRequest) -> Result<ListAnswer, PeerError> {
        let mut body = Vec::new();
        request.encode(&mut body);
        let page = self.page((Kind::List, Kind::ListAnswer), &body)?;
        Ok(ListAnswer::decode(&page)?)
    }

    pub(crate) fn list_records(
        &mut self,
        request: &RecordsRequest,
    ) -> Result<RecordsAnswer, PeerError> {
        let mut body = Vec::new();
        request.encode(&mut body);
        let page = self.page((Kind::ListRecords, Kind::RecordsAnswer), &body)?;
        Ok(RecordsAnswer::decode(&page)?)
    }

    /// Requests a page, and retries as long as the peer's map is older than this node's.
    fn page(&mut self, (kind, answer): (Kind, Kind), body: &[u8]) -> Result<Vec<u8>, PeerError> {
        loop {
            self.send(kind, body)?;
            match self.answer(answer) {
                Err(PeerError::Refused {
                    status: AnswerStatus::Busy,
                    ..
                }) => self.pause(PEER_MAP_PAUSE)?,
                result => return result.map(|(_, body)| body),
            }
        }
    }

    /// Sends a get request. The caller must call [`PeerConnection::answers`] next.
    pub(crate) fn ask(&mut self, space: u32, ids: &[BlockId]) -> Result<(), PeerError> {
        self.ask_with(0, space, ids)
    }

    /// Sends a get for durable blocks, which makes the peer verify its in-memory copies first.
    pub(crate) fn ask_checked(&mut self, space: u32, ids: &[BlockId]) -> Result<(), PeerError> {
        self.ask_with(GET_CHECKED, space, ids)
    }

    fn ask_with(&mut self, argument: u32, space: u32, ids: &[BlockId]) -> Result<(), PeerError> {
        debug_assert!(
            ids.len() <= KEYS_PER_REQUEST_MAX as usize,
            "a page is smaller"
        );
        let request = KeysRequest {
            space,
            argument,
            ids,
        };
        let mut body = Vec::new();
        request.encode(&mut body);
        self.send(Kind::Get, &body)
    }

    /// Reads the response to a get. The payload of the hits follows on the stream, in order.
    pub(crate) fn answers(
        &mut self,
        blocks: usize,
        block_bytes: u32,
    ) -> Result<Vec<BlockAnswer>, PeerError> {
        let (header, body) = self.answer(Kind::GetAnswer)?;
        let answers = GetAnswer::decode(&body, blocks)?;
        let hits = answers
            .iter()
            .filter(|answer| answer.status == KeyStatus::Hit);
        let expected = hits.count() as u64 * u64::from(block_bytes);
        if header.payload_bytes != expected {
            return Err(PeerError::Payload {
                found: header.payload_bytes,
                expected,
            });
        }
        Ok(answers)
    }

    /// Fills `target`, and passes each piece to `arrived` while it is still in the CPU cache.
    pub(crate) fn read_payload(
        &mut self,
        target: &mut [u8],
        mut arrived: impl FnMut(&[u8]),
    ) -> Result<(), PeerError> {
        let mut done = 0;
        while done < target.len() {
            let end = target.len().min(done + PIECE_BYTES);
            let read = self.read(&mut target[done..end])?;
            arrived(&target[done..done + read]);
            done += read;
        }
        Ok(())
    }

    /// Sleeps before a retry, but not past the deadline.
    fn pause(&self, pause: Duration) -> Result<(), PeerError> {
        std::thread::sleep(pause.min(Duration::from_millis(self.left_ms()?)));
        Ok(())
    }

    fn left_ms(&self) -> Result<u64, PeerError> {
        let now_us = self.origin.clock().monotonic_us();
        match self.deadline_us.saturating_sub(now_us) / 1000 {
            0 => Err(PeerError::Deadline),
            left_ms => Ok(left_ms),
        }
    }

    fn wait(&self, interest: Interest) -> Result<(), PeerError> {
        loop {
            let left = Duration::from_millis(self.left_ms()?);
            match wait(self.stream.as_fd(), interest, left) {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn send(&mut self, kind: Kind, body: &[u8]) -> Result<(), PeerError> {
        let mut header = Header::new(kind, self.next_request);
        self.next_request += 1;
        header.deadline_ms = self.left_ms()?.min(u64::from(DEADLINE_MS_MAX)) as u32;
        header.epoch = self.origin.map_epoch();
        let mut frame = Vec::with_capacity(HEADER_BYTES + body.len());
        header.encode(body, &mut frame);
        let mut sent = 0;
        while sent < frame.len() {
            match self.stream.write(&frame[sent..]) {
                Ok(bytes) => sent += bytes,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.wait(Interest::Writable)?;
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn answer(&mut self, expected: Kind) -> Result<(Header, Vec<u8>), PeerError> {
        let (header, body) = self.frame()?;
        if header.kind != expected || header.status != AnswerStatus::Ok {
            return Err(refusal(&header, &body, expected));
        }
        Ok((header, body))
    }

    fn frame(&mut self) -> Result<(Header, Vec<u8>), PeerError> {
        let mut head = [0; HEADER_BYTES];
        self.read_exact(&mut head)?;
        let (header, check) = Header::decode(&head)?;
        let mut body = vec![0; header.body_bytes as usize];
        self.read_exact(&mut body)?;
        Header::verify(&head, check, &body)?;
        Ok((header, body))
    }

    fn read_exact(&mut self, target: &mut [u8]) -> Result<(), PeerError> {
        let mut done = 0;
        while done < target.len() {
            done += self.read(&mut target[done..])?;
        }
        Ok(())
    }

    /// Reads some bytes, at least one.
    fn read(&mut self, target: &mut [u8]) -> Result<usize, PeerError> {
        loop {
            match self.stream.read(target) {
                Ok(0) => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                Ok(read) => return Ok(read),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    // Also wait for writability if TLS has unsent output, which the next read
                    // sends.
                    self.wait(match self.stream.has_unsent() {
                        true => Interest::Both,
                        false => Interest::Readable,
                    })?;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}

fn refusal(header: &Header, body: &[u8], expected: Kind) -> PeerError {
    if header.status == AnswerStatus::Ok {
        return PeerError::Unexpected {
            found: header.kind,
            expected,
        };
    }
    let text = Refusal::decode(body).map_or_else(|_| String::new(), |refusal| refusal.text);
    PeerError::Refused {
        status: header.status,
        text,
    }
}
