//! The sending half of a connection: a queue of frames and payload.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use holdfast_checksum::Crc32c;
use holdfast_transport::{IoVector, PagePipe, Stream};

use super::bulk::Bulk;
use crate::memory::segments::BlockCursor;
use crate::{Region, Segments};

/// The maximum number of I/O vectors in one system call.
const PIECES_MAX: usize = 512;
/// The most bytes that are written in one call. They are checksummed right afterwards, and this
/// size keeps them in the L2 cache, together with the kernel's copy, until then.
const PIECE_BYTES: usize = 512 << 10;
/// The limit on unsent bytes in a zero-copy sender's socket. The kernel sends data that exceeds the
/// TCP window later, while it processes ACKs. On loopback that work runs on the node's core, and so
/// slows the node down.
const UNSENT_BYTES_MAX: u32 = 64 << 10;
/// The initial capacity of a frame buffer, which is enough for most frames.
const FRAME_BYTES: usize = 256;
/// Frames are coalesced into one buffer until it has this many bytes.
const GATHER_BYTES: usize = 64 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flushed {
    /// Everything has been sent.
    Idle,
    /// The socket would block.
    Blocked,
    /// The byte budget is used up, and more data is queued.
    More,
}

/// The ordered queue of a connection's outbound frames and payload.
#[derive(Default)]
pub(crate) struct Sender {
    queue: VecDeque<Outbound>,
    sent: Vec<u32>,
}

enum Outbound {
    Frames {
        bytes: Vec<u8>,
        at: usize,
        region: Option<Arc<Region>>,
    },
    Payload(Box<PayloadSend>),
}

/// The progress of sending one put's payload: blocks from the caller's memory, then checksums.
struct PayloadSend {
    request: u32,
    segments: Arc<Segments>,
    blocks: Vec<u32>,
    /// The position up to which the blocks have been added to `pieces`.
    lined_up: Place,
    /// The position up to which the blocks are checksummed. It advances as bytes are sent, and
    /// jumps to the end when the checksums are added to `pieces`.
    summed: Place,
    digest: Crc32c,
    /// The encoded frame header. It is kept alive because the first of `pieces` points into it.
    _head: Vec<u8>,
    head_left: usize,
    checksums: Vec<u8>,
    /// The address and length of each range that is ready to be written to the socket.
    pieces: VecDeque<(usize, usize)>,
    /// If set, the blocks are sent zero-copy through a pipe of this capacity, provided that the
    /// kernel allows it.
    pipe_bytes: Option<usize>,
    pipe: Option<PagePipe>,
    begun: bool,
    remaining: u64,
}

/// A position within the blocks of a payload.
struct Place {
    at: usize,
    cursor: BlockCursor,
}

/// The result of detaching a put's payload from the caller's memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stopped {
    /// No payload of this request is queued.
    Unknown,
    /// Nothing had been sent yet, so the payload was removed from the queue.
    NotBegun,
    /// The unsent rest was copied, and will be sent from the copy.
    Copied,
    /// The connection must be closed, because too much is left to copy or the kernel still
    /// references the caller's memory.
    MidPayload,
}

impl Sender {
    /// The buffer that further frames are appended to.
    pub(crate) fn frames(&mut self) -> &mut Vec<u8> {
        let fits = matches!(
            self.queue.back(),
            Some(Outbound::Frames { bytes, region: None, .. }) if bytes.len() < GATHER_BYTES
        );
        if !fits {
            self.queue.push_back(Outbound::Frames {
                bytes: Vec::with_capacity(FRAME_BYTES),
                at: 0,
                region: None,
            });
        }
        match self.queue.back_mut() {
            Some(Outbound::Frames { bytes, .. }) => bytes,
            _ => unreachable!("the last entry was just made to be frames"),
        }
    }

    /// Queues a frame that is sent together with the file descriptor of `region`.
    pub(crate) fn offer(&mut self, bytes: Vec<u8>, region: Arc<Region>) {
        self.queue.push_back(Outbound::Frames {
            bytes,
            at: 0,
            region: Some(region),
        });
    }

    /// Queues the frame `head`, followed by `blocks`, which are indices into `segments`. `sums` has
    /// the blocks' checksums. If it is empty, they are computed while sending.
    pub(crate) fn payload(
        &mut self,
        request: u32,
        head: Vec<u8>,
        segments: Arc<Segments>,
        blocks: Vec<u32>,
        sums: &[u32],
        pipe_bytes: Option<usize>,
    ) {
        let count = blocks.len() as u64;
        let remaining = head.len() as u64 + count * (segments.block_bytes() as u64 + 4);
        let mut checksums = Vec::with_capacity(blocks.len() * 4);
        checksums.extend(sums.iter().flat_map(|sum| sum.to_le_bytes()));
        let head_left = head.len();
        let pieces = VecDeque::from([(head.as_ptr() as usize, head_left)]);
        self.queue
            .push_back(Outbound::Payload(Box::new(PayloadSend {
                request,
                checksums,
                segments,
                blocks,
                lined_up: Place::at(0),
                summed: Place::at(sums.len()),
                digest: Crc32c::new(),
                _head: head,
                head_left,
                pieces,
                pipe_bytes,
                pipe: None,
                begun: false,
                remaining,
            })));
    }

    /// Returns the request numbers of the puts that were fully sent since the last call.
    pub(crate) fn take_sent(&mut self) -> Vec<u32> {
        std::mem::take(&mut self.sent)
    }

    /// Writes until the socket would block or about `budget` bytes have been written.
    pub(crate) fn flush(
        &mut self,
        stream: &Stream,
        budget: usize,
        bulk: Bulk,
    ) -> io::Result<Flushed> {
        let mut left = budget;
        while let Some(front) = self.queue.front_mut() {
            if left == 0 || bulk.leaves(front.payload_bytes()) {
                return Ok(Flushed::More);
            }
            let written = match front {
                Outbound::Frames { bytes, at, region } => write_frames(stream, bytes, at, region),
                Outbound::Payload(payload) => payload.write(stream),
            };
            let (written, whole) = match written {
                Ok(result) => result,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Ok(Flushed::Blocked);
                }
                Err(error) => return Err(error),
            };
            left = left.saturating_sub(written);
            if front.finished() {
                if let Some(Outbound::Payload(payload)) = self.queue.pop_front() {
                    self.sent.push(payload.request);
                }
            } else if !whole {
                return Ok(Flushed::Blocked);
            }
        }
        Ok(match stream.flush()? {
            true => Flushed::Idle,
            false => Flushed::Blocked,
        })
    }

    /// Makes the payload of a put independent of the caller's memory, copying at most
    /// `copy_bytes_max`.
    pub(crate) fn stop(&mut self, request: u32, copy_bytes_max: u64) -> Stopped {
        let found = self.queue.iter().position(
            |outbound| matches!(outbound, Outbound::Payload(payload) if payload.request == request),
        );
        let Some(position) = found else {
            return Stopped::Unknown;
        };
        let Outbound::Payload(payload) = &mut self.queue[position] else {
            return Stopped::Unknown;
        };
        if !payload.begun {
            self.queue.remove(position);
            return Stopped::NotBegun;
        }
        if payload.pipe_bytes.is_some() || payload.remaining > copy_bytes_max {
            return Stopped::MidPayload;
        }
        let bytes = payload.copy_rest();
        self.queue[position] = Outbound::Frames {
            bytes,
            at: 0,
            region: None,
        };
        Stopped::Copied
    }

    /// The bytes that are left of the payload that is next in the queue, or 0 if frames are next.
    pub(crate) fn next_payload_bytes(&self) -> u64 {
        self.queue.front().map_or(0, Outbound::payload_bytes)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}

impl Outbound {
    fn payload_bytes(&self) -> u64 {
        match self {
            Self::Frames { .. } => 0,
            Self::Payload(payload) => payload.remaining,
        }
    }

    fn finished(&self) -> bool {
        match self {
            Self::Frames { bytes, at, .. } => *at == bytes.len(),
            Self::Payload(payload) => payload.remaining == 0,
        }
    }
}

/// The number of bytes written, and whether the kernel accepted all that it was given.
type Written = (usize, bool);

fn write_frames(
    stream: &Stream,
    bytes: &[u8],
    at: &mut usize,
    region: &mut Option<Arc<Region>>,
) -> io::Result<Written> {
    let rest = &bytes[*at..];
    let written = match region.as_ref().and_then(|region| region.file()) {
        Some((descriptor, _)) => stream.write_with_descriptor(rest, descriptor)?,
        None => stream.write(rest)?,
    };
    if written > 0 {
        *region = None;
    }
    *at += written;
    Ok((written, written == rest.len()))
}

impl PayloadSend {
    fn write(&mut self, stream: &Stream) -> io::Result<Written> {
        if let Some(pipe) = &mut self.pipe
            && !pipe.is_empty()
        {
            pipe.send(stream)?;
            return Ok((0, pipe.is_empty()));
        }
        if let Some(pipe_bytes) = self.pipe_bytes.filter(|_| !self.begun) {
            self.pipe = PagePipe::open(pipe_bytes);
            // A graceful close would keep sending from memory that the caller may have reused.
            stream.reset_on_close();
            stream.limit_unsent(UNSENT_BYTES_MAX);
        }
        let lined_up: usize = self.pieces.iter().map(|(_, bytes)| bytes).sum();
        if lined_up < GATHER_BYTES {
            self.gather();
        }
        let mut vectors: Vec<IoVector> = self
            .pieces
            .iter()
            .map(|(address, bytes)| IoVector::new(*address as *const u8, *bytes))
            .collect();
        if self.pipe.is_some() && self.head_left > 0 {
            vectors.truncate(1);
        } else if let Some(written) = self.write_by_reference(stream, &vectors)? {
            return Ok(written);
        }
        let offered: usize = vectors.iter().map(IoVector::bytes).sum();
        // SAFETY: pieces point into the head and the checksums, which this value owns and does
        // not change any more, or into regions that the operation holds until it ends; it ends
        // only after `Sender::stop` or with the connection gone.
        let written = unsafe { stream.write_from(&vectors)? };
        self.begun = true;
        self.consume(written);
        Ok((written, written == offered))
    }

    /// Sends the block data in `vectors` zero-copy through the pipe. Returns `None` if the caller
    /// must send it by copying instead. The frame header and the checksums are always copied,
    /// because they are freed once they are sent.
    fn write_by_reference(
        &mut self,
        stream: &Stream,
        vectors: &[IoVector],
    ) -> io::Result<Option<Written>> {
        let Some(pipe) = &mut self.pipe else {
            return Ok(None);
        };
        let has_checksums = self.lined_up.at == self.blocks.len();
        let blocks = &vectors[..vectors.len() - usize::from(has_checksums)];
        // SAFETY: the operation holds these regions until the node has answered or the connection
        // is dropped. Dropping it sends a reset, which discards the unsent data.
        let Ok(taken @ 1..) = (unsafe { pipe.fill(blocks) }) else {
            self.pipe = None;
            return Ok(None);
        };
        pipe.send(stream)?;
        let whole = pipe.is_empty();
        self.consume(taken);
        Ok(Some((taken, whole)))
    }

    /// Adds the next ranges of the caller's memory to `pieces`, and the checksums after the last.
    fn gather(&mut self) {
        if self.lined_up.at == self.blocks.len() {
            return;
        }
        let mut room = PIECE_BYTES;
        while room > 0 && self.pieces.len() < PIECES_MAX {
            let Some((address, bytes)) = self.lined_up.next(&self.segments, &self.blocks, room)
            else {
                break;
            };
            self.pieces.push_back((address as usize, bytes));
            room -= bytes;
        }
        if self.lined_up.at == self.blocks.len() {
            self.sum(usize::MAX);
            // The checksum vector is complete and will not reallocate, so its address is stable.
            self.pieces
                .push_back((self.checksums.as_ptr() as usize, self.checksums.len()));
        }
    }

    /// Checksums up to `most` further bytes of the blocks. If the caller changes bytes between
    /// sending and this call, the node detects the mismatch and does not store the block.
    fn sum(&mut self, mut most: usize) {
        while most > 0 {
            let at = self.summed.at;
            let Some((address, bytes)) = self.summed.next(&self.segments, &self.blocks, most)
            else {
                return;
            };
            most -= bytes;
            // SAFETY: the region holds this memory while the operation lasts.
            self.digest
                .update(unsafe { std::slice::from_raw_parts(address, bytes) });
            if self.summed.at > at {
                let sum = self.digest.value();
                self.checksums.extend_from_slice(&sum.to_le_bytes());
                self.digest.reset();
            }
        }
    }

    /// Advances past `written` bytes of `pieces`, which the socket has accepted.
    fn consume(&mut self, written: usize) {
        self.remaining -= written as u64;
        let of_head = written.min(self.head_left);
        self.head_left -= of_head;
        self.sum(written - of_head);
        let mut left = written;
        while left > 0 {
            let Some((address, bytes)) = self.pieces.front_mut() else {
                return;
            };
            let taken = left.min(*bytes);
            *address += taken;
            *bytes -= taken;
            left -= taken;
            if *bytes == 0 {
                self.pieces.pop_front();
            }
        }
    }

    fn copy_rest(&mut self) -> Vec<u8> {
        let mut rest = Vec::with_capacity(self.remaining as usize);
        while self.remaining > 0 {
            if self.pieces.is_empty() {
                self.gather();
            }
            let Some((address, bytes)) = self.pieces.front().copied() else {
                break;
            };
            // SAFETY: each piece points into memory that this value owns or the operation holds.
            rest.extend_from_slice(unsafe {
                std::slice::from_raw_parts(address as *const u8, bytes)
            });
            self.consume(bytes);
        }
        rest
    }
}

impl Place {
    fn at(at: usize) -> Self {
        Self {
            at,
            cursor: BlockCursor::default(),
        }
    }

    /// Returns the next contiguous range, of at most `most` bytes, or `None` after the last block.
    fn next(
        &mut self,
        segments: &Segments,
        blocks: &[u32],
        most: usize,
    ) -> Option<(*const u8, usize)> {
        let block = *blocks.get(self.at)? as usize;
        let (address, bytes) = segments.next(block, &mut self.cursor, most)?;
        if self.cursor.is_at_end {
            self.cursor = BlockCursor::default();
            self.at += 1;
        }
        Some((address, bytes))
    }
}
