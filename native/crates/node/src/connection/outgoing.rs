//! The queue of responses that a connection has yet to send.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::vec::IntoIter;

use holdfast_engine::PinnedBlock;
use holdfast_qos::SMALL_BYTES_MAX;
use holdfast_transport::{IO_VECTORS_MAX, IoVector, ReferencedSends, Stream};
use holdfast_wire::{AnswerStatus, Header, Kind, Refusal};

use crate::admission::budget::Charge;

/// The maximum number of frame buffers that are kept for reuse.
const SPARE_BUFFERS: usize = 8;
/// The capacity of the largest frame buffer that is kept for reuse.
const SPARE_BYTES_MAX: usize = 64 << 10;
/// A connection stops reading requests while its queued frames exceed this many bytes.
const BACKLOG_BYTES_MAX: usize = 8 << 20;

/// The minimum block size for a zero-copy send (a send by reference) of a bulk response. For
/// smaller blocks, pinning pages and reading the kernel's report cost more than a copy.
const REFERENCED_BYTES_MIN: usize = 32 << 10;

/// The facts about a request that are needed to respond to it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestInfo {
    pub(crate) kind: Kind,
    pub(crate) request: u32,
    pub(crate) started_us: u64,
    /// The request's deadline, in monotonic milliseconds.
    pub(crate) expires_ms: u64,
    /// Set if the request arrived on a queue pair. The response must use that same queue pair.
    pub(crate) message: Option<Message>,
}

impl RequestInfo {
    /// Returns the time from the request's arrival to its deadline, in microseconds.
    pub(crate) fn deadline_us(&self) -> u64 {
        (self.expires_ms * 1000).saturating_sub(self.started_us)
    }
}

/// The origin of a request that arrived on a queue pair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Message {
    /// The queue pair's [`crate::rdma::RdmaPair::serial`] number.
    pub(crate) pair: u64,
    /// The receive slot that holds the request.
    pub(crate) slot: u64,
}

/// One frame to be written, and the blocks that follow it.
pub(crate) struct Answer {
    frame: Vec<u8>,
    /// The payload blocks, which stay pinned until the kernel has taken their bytes.
    blocks: IntoIter<PinnedBlock>,
    charge: Option<Charge>,
    descriptor: Option<Arc<OwnedFd>>,
    info: Option<RequestInfo>,
    is_bulk: bool,
    /// How many more bytes of small responses may be queued ahead of this one. For a bulk response
    /// it starts at the response's own size, which bounds the delay.
    yields_bytes: u64,
}

/// The blocks and charges that must outlive one zero-copy send. If a slot were reused before the
/// kernel had read it, another block's bytes would be sent, perhaps those of another tenant.
#[derive(Default)]
struct Referenced {
    blocks: Vec<PinnedBlock>,
    charges: Vec<Charge>,
    expires_ms: u64,
}

#[derive(Default)]
pub(crate) struct Written {
    /// Bytes that the kernel took.
    pub(crate) bytes: usize,
    /// Whether the socket's send buffer is full.
    pub(crate) full: bool,
}

/// A connection's queued responses. They are sent in order, but small reads overtake bulk reads.
#[derive(Default)]
pub(crate) struct Outgoing {
    /// Whether the peer matches responses by their numbers. Other nodes rely on the order.
    pub(crate) may_reorder: bool,
    queue: VecDeque<Answer>,
    /// The bytes of the first response's frame that have been sent.
    frame_sent: usize,
    /// The bytes of the first response's current block that have been sent.
    block_sent: usize,
    /// Whether any byte of the first response has been sent.
    begun: bool,
    backlog_bytes: usize,
    spare: Vec<Vec<u8>>,
    referenced: ReferencedSends<Referenced>,
}

impl Answer {
    fn is_worth_referring_to(&self) -> bool {
        let block = self.blocks.as_slice().first();
        self.is_bulk && block.is_some_and(|block| block.block_bytes() >= REFERENCED_BYTES_MIN)
    }
}

impl Outgoing {
    pub(crate) fn buffer(&mut self) -> Vec<u8> {
        self.spare.pop().unwrap_or_default()
    }

    /// Keeps a buffer for reuse, unless it is too large or enough are kept.
    pub(crate) fn recycle(&mut self, mut buffer: Vec<u8>) {
        if self.spare.len() < SPARE_BUFFERS && buffer.capacity() <= SPARE_BYTES_MAX {
            buffer.clear();
            self.spare.push(buffer);
        }
    }

    pub(crate) fn push(&mut self, header: &Header, body: &[u8], info: Option<RequestInfo>) {
        let answer = self.encode(header, body, info);
        let is_read = matches!(header.kind, Kind::ExistsAnswer | Kind::ProbeAnswer);
        match is_read || header.status == AnswerStatus::Busy && info.is_some() {
            true => self.overtake(answer, 0),
            false => self.enqueue(answer),
        }
    }

    /// Queues a frame and the blocks that are its payload.
    pub(crate) fn push_blocks(
        &mut self,
        header: &Header,
        body: &[u8],
        blocks: Vec<PinnedBlock>,
        charge: Charge,
        info: RequestInfo,
    ) {
        let is_bulk = header.payload_bytes > SMALL_BYTES_MAX;
        let may_yield = is_bulk && self.may_reorder;
        let answer = Answer {
            blocks: blocks.into_iter(),
            charge: Some(charge),
            is_bulk,
            yields_bytes: if may_yield { header.payload_bytes } else { 0 },
            ..self.encode(header, body, Some(info))
        };
        match is_bulk {
            true => self.enqueue(answer),
            false => self.overtake(answer, header.payload_bytes),
        }
    }

    /// Queues a frame that passes a file descriptor to the peer.
    pub(crate) fn push_descriptor(
        &mut self,
        header: &Header,
        body: &[u8],
        descriptor: Arc<OwnedFd>,
    ) {
        let mut answer = self.encode(header, body, None);
        answer.descriptor = Some(descriptor);
        self.enqueue(answer);
    }

    /// Encodes a frame into a response that has no payload yet.
    fn encode(&mut self, header: &Header, body: &[u8], info: Option<RequestInfo>) -> Answer {
        let mut frame = self.buffer();
        header.encode(body, &mut frame);
        Answer {
            frame,
            blocks: Vec::new().into_iter(),
            charge: None,
            descriptor: None,
            info,
            is_bulk: false,
            yields_bytes: 0,
        }
    }

    /// Queues a small response ahead of the unsent bulk responses at the tail of the queue.
    fn overtake(&mut self, answer: Answer, payload_bytes: u64) {
        let bytes = answer.frame.len() as u64 + payload_bytes;
        let mut index = self.queue.len();
        while index > usize::from(self.begun) && self.queue[index - 1].yields_bytes >= bytes {
            index -= 1;
            self.queue[index].yields_bytes -= bytes;
        }
        self.backlog_bytes += answer.frame.len();
        self.queue.insert(index, answer);
    }

    fn enqueue(&mut self, answer: Answer) {
        self.backlog_bytes += answer.frame.len();
        self.queue.push_back(answer);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns whether the queue is so long that the connection must stop reading requests.
    pub(crate) fn is_backlogged(&self) -> bool {
        self.backlog_bytes > BACKLOG_BYTES_MAX
    }

    /// Drops all queued responses except one that is partly sent.
    pub(crate) fn drop_unbegun(&mut self) {
        self.queue.truncate(usize::from(self.begun));
        self.backlog_bytes = self.queue.iter().map(|answer| answer.frame.len()).sum();
    }

    /// Returns the deadline of the first queued final response, in monotonic milliseconds.
    pub(crate) fn first_expires_ms(&self) -> Option<u64> {
        let info = self.queue.iter().find_map(|answer| answer.info)?;
        Some(info.expires_ms)
    }

    /// Returns the deadline of the oldest zero-copy send that the kernel has not released.
    pub(crate) fn referenced_expires_ms(&self) -> Option<u64> {
        self.referenced.oldest().map(|it| it.expires_ms)
    }

    /// Appends the blocks that the kernel no longer refers to.
    pub(crate) fn take_released(&mut self, stream: &Stream, released: &mut Vec<PinnedBlock>) {
        released.extend(
            self.referenced
                .take_released(stream)
                .flat_map(|it| it.blocks),
        );
    }

    /// Makes the kernel drop what it has not sent yet.
    pub(crate) fn abort(&mut self, stream: &Stream) {
        self.referenced.abort(stream);
        self.drop_unbegun();
    }

    /// Replaces each unsent get response that has missed its deadline with a deadline error, and
    /// unpins its blocks. Returns the number of responses replaced.
    pub(crate) fn expire(&mut self, now_ms: u64, epoch: u64) -> usize {
        let mut expired = 0;
        for answer in self.queue.iter_mut().skip(usize::from(self.begun)) {
            let Some(info) = answer.info.filter(|info| now_ms >= info.expires_ms) else {
                continue;
            };
            if answer.charge.is_none() {
                continue; // Small already; the caller decides what it is worth.
            }
            answer.blocks = Vec::new().into_iter();
            answer.charge = None;
            let mut header = Header::new(answer_kind(info.kind), info.request);
            header.status = AnswerStatus::DeadlineExceeded;
            header.epoch = epoch;
            let mut body = Vec::new();
            Refusal::encode(
                "the get's deadline passed before its response could be sent",
                &mut body,
            );
            self.backlog_bytes -= answer.frame.len();
            answer.frame.clear();
            header.encode(&body, &mut answer.frame);
            self.backlog_bytes += answer.frame.len();
            expired += 1;
        }
        expired
    }

    /// Writes up to about `bytes_max` bytes with one system call. Appends the blocks that can be
    /// unpinned to `released`, and the requests whose responses are complete to `ended`.
    pub(crate) fn write(
        &mut self,
        stream: &Stream,
        bytes_max: usize,
        pieces: &mut Vec<IoVector>,
        released: &mut Vec<PinnedBlock>,
        ended: &mut Vec<RequestInfo>,
    ) -> io::Result<Written> {
        let Some(first) = self.queue.front() else {
            return Ok(Written::default());
        };
        let is_referenced = first.is_worth_referring_to() && self.referenced.is_usable(stream);
        let (offered, result) = match &first.descriptor {
            Some(descriptor) if self.frame_sent == 0 => (
                first.frame.len(),
                stream.write_with_descriptor(&first.frame, descriptor.as_fd()),
            ),
            // Copy the frame even in a zero-copy send, because its buffer is reused at once.
            _ if is_referenced && self.frame_sent < first.frame.len() => {
                let rest = &first.frame[self.frame_sent..];
                (rest.len(), stream.write(rest))
            }
            _ if is_referenced => {
                let send = Referenced {
                    expires_ms: first.info.map_or(0, |info| info.expires_ms),
                    ..Referenced::default()
                };
                let offered = self.gather(1, bytes_max, pieces);
                // SAFETY: the pieces point into blocks that the first answer pins. `advance` passes
                // them to the newest send, and a connection lingers until all sends are released.
                (offered, unsafe {
                    self.referenced.write(stream, pieces, send)
                })
            }
            _ => {
                let offered = self.gather(usize::MAX, bytes_max, pieces);
                // SAFETY: the pieces point into frames of this queue and into blocks pinned by
                // it, none of which is touched until `advance`.
                (offered, unsafe { stream.write_from(pieces) })
            }
        };
        match result {
            Ok(bytes) => {
                self.advance(bytes, released, ended);
                Ok(Written {
                    bytes,
                    full: bytes < offered,
                })
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(Written {
                bytes: 0,
                full: true,
            }),
            Err(error) => Err(error),
        }
    }

    /// Fills `pieces` from at most `answers` responses, and returns the total size. It stops before
    /// a response that passes a file descriptor.
    fn gather(&self, answers: usize, bytes_max: usize, pieces: &mut Vec<IoVector>) -> usize {
        pieces.clear();
        let mut bytes = 0;
        let (mut frame_from, mut block_from) = (self.frame_sent, self.block_sent);
        for (index, answer) in self.queue.iter().take(answers).enumerate() {
            if index > 0 && answer.descriptor.is_some() {
                break;
            }
            if frame_from < answer.frame.len() {
                let piece = IoVector::of(&answer.frame[frame_from..]);
                bytes += piece.bytes();
                pieces.push(piece);
            }
            for block in answer.blocks.as_slice() {
                if bytes >= bytes_max || pieces.len() >= IO_VECTORS_MAX {
                    return bytes;
                }
                let rest = &block.as_slice()[block_from..];
                let piece = IoVector::of(&rest[..rest.len().min(bytes_max - bytes)]);
                bytes += piece.bytes();
                pieces.push(piece);
                block_from = 0;
            }
            if bytes >= bytes_max || pieces.len() >= IO_VECTORS_MAX {
                return bytes;
            }
            (frame_from, block_from) = (0, 0);
        }
        bytes
    }

    /// Notes that the kernel took `bytes` bytes of what comes next.
    fn advance(
        &mut self,
        mut bytes: usize,
        released: &mut Vec<PinnedBlock>,
        ended: &mut Vec<RequestInfo>,
    ) {
        self.begun |= bytes > 0;
        while let Some(answer) = self.queue.front_mut() {
            let taken = bytes.min(answer.frame.len() - self.frame_sent);
            self.frame_sent += taken;
            bytes -= taken;
            if self.frame_sent < answer.frame.len() {
                return;
            }
            while let Some(block) = answer.blocks.as_slice().first() {
                let rest = block.as_slice().len() - self.block_sent;
                if bytes < rest {
                    self.block_sent += bytes;
                    return;
                }
                bytes -= rest;
                self.block_sent = 0;
                match self.referenced.newest_mut() {
                    Some(send) => send.blocks.extend(answer.blocks.next()),
                    None => released.extend(answer.blocks.next()),
                }
            }
            let Some(done) = self.queue.pop_front() else {
                return;
            };
            (self.frame_sent, self.block_sent) = (0, 0);
            self.begun = bytes > 0;
            self.backlog_bytes -= done.frame.len();
            ended.extend(done.info);
            if let Some(send) = self.referenced.newest_mut() {
                send.charges.extend(done.charge);
            }
            self.recycle(done.frame);
        }
    }
}

/// Returns the frame kind of the response to a request of this kind.
pub(crate) fn answer_kind(request: Kind) -> Kind {
    match request {
        Kind::Hello => Kind::HelloAnswer,
        Kind::Bind => Kind::BindAnswer,
        Kind::Exists => Kind::ExistsAnswer,
        Kind::Get | Kind::GetOffered => Kind::GetAnswer,
        Kind::Put => Kind::PutGrant,
        Kind::PutData | Kind::PutOffered => Kind::PutDone,
        Kind::Delete => Kind::DeleteAnswer,
        Kind::Pin => Kind::PinAnswer,
        Kind::Retentions => Kind::RetentionsAnswer,
        Kind::Stat => Kind::StatAnswer,
        Kind::Report => Kind::ReportAnswer,
        Kind::List => Kind::ListAnswer,
        Kind::Offer => Kind::OfferAnswer,
        Kind::Withdraw => Kind::WithdrawAnswer,
        Kind::Ping => Kind::PingAnswer,
        Kind::Connect => Kind::ConnectAnswer,
        Kind::Probe => Kind::ProbeAnswer,
        Kind::Confirm => Kind::ConfirmAnswer,
        Kind::ListRecords => Kind::RecordsAnswer,
        _ => Kind::Goodbye,
    }
}
