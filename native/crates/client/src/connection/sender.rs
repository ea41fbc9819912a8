//! The sending half of a connection: a queue of frames and payload.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use holdfast_checksum::Crc32c;
use holdfast_transport::{IoVector, PagePipe, Stream};

use crate::memory::segments::BlockCursor;
use crate::{Region, Segments};

/// Most pieces of memory in one call to the kernel.
const PIECES_MAX: usize = 512;
/// Most bytes that are handed to the kernel at a time, and checksummed afterwards: they and the
/// kernel's copy of them lie in the second-level cache then, so the sum does not wait for memory.
const PIECE_BYTES: usize = 512 << 10;
/// A zero-copy sender outruns its node. Whatever it queues beyond the window is transmitted while
/// the node's acknowledgements are processed, on loopback by the node's own core.
const UNSENT_BYTES_MAX: u32 = 64 << 10;
/// What most frames fit in, bytes.
const FRAME_BYTES: usize = 256;
/// Frames are gathered into one buffer up to this size, bytes.
const GATHER_BYTES: usize = 64 << 10;

/// What a flush has left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flushed {
    /// Nothing to send.
    Idle,
    /// The kernel takes nothing now.
    Blocked,
    /// The budget is spent; there is more.
    More,
}

/// What goes out on a connection, in order.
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

/// The payload of one put on its way: blocks out of the caller's memory, then their checksums.
struct PayloadSend {
    request: u32,
    segments: Arc<Segments>,
    blocks: Vec<u32>,
    /// Up to where the caller's memory was lined up in `pieces`.
    lined_up: Place,
    /// Up to where it is checksummed: all that is sent, and all there is once the checksums are
    /// lined up.
    summed: Place,
    digest: Crc32c,
    /// The frame's head; only its memory is used, by the first of `pieces`.
    _head: Vec<u8>,
    head_left: usize,
    checksums: Vec<u8>,
    /// Address and bytes of what is not yet in the kernel's hands.
    pieces: VecDeque<(usize, usize)>,
    /// If set, the blocks go to the kernel by reference through a pipe of this capacity, where the
    /// kernel allows that.
    pipe_bytes: Option<usize>,
    pipe: Option<PagePipe>,
    begun: bool,
    remaining: u64,
}

/// A place in the blocks of a payload, one behind the other.
struct Place {
    /// Which of them.
    at: usize,
    cursor: BlockCursor,
}

/// What became of a payload that must stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stopped {
    /// It was not queued here.
    Unknown,
    /// Not begun: the caller may queue something else in its place.
    NotBegun,
    /// The rest was copied and goes out without touching the caller's memory.
    Copied,
    /// Too much is left, or the kernel refers to the caller's memory: the connection must be
    /// dropped.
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

    /// A frame whose region's descriptor travels with it.
    pub(crate) fn offer(&mut self, bytes: Vec<u8>, region: Arc<Region>) {
        self.queue.push_back(Outbound::Frames {
            bytes,
            at: 0,
            region: Some(region),
        });
    }

    /// A payload of `blocks` (places in `segments`) behind the frame `head`. `sums`: the blocks'
    /// checksums, or none; then they are made on the way.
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

    /// Numbers of the puts whose payload has been sent since the last call.
    pub(crate) fn take_sent(&mut self) -> Vec<u32> {
        std::mem::take(&mut self.sent)
    }

    /// Writes what the kernel takes, at most about `budget` bytes.
    pub(crate) fn flush(&mut self, stream: &Stream, budget: usize) -> io::Result<Flushed> {
        let mut left = budget;
        while let Some(front) = self.queue.front_mut() {
            if left == 0 {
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

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}

impl Outbound {
    fn finished(&self) -> bool {
        match self {
            Self::Frames { bytes, at, .. } => *at == bytes.len(),
            Self::Payload(payload) => payload.remaining == 0,
        }
    }
}

/// Bytes written, and whether the kernel took all that was offered.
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
            // A graceful close would go on sending memory that is the caller's again.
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

    /// Sends the blocks' part of `vectors` through the pipe; `None` when they are to be copied.
    /// The head and the checksums are always copied, because they are freed once they are sent.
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
        // SAFETY: the operation holds these regions until the node has answered, or else the
        // connection is dropped, which resets the connection.
        let Ok(taken @ 1..) = (unsafe { pipe.fill(blocks) }) else {
            self.pipe = None;
            return Ok(None);
        };
        pipe.send(stream)?;
        let whole = pipe.is_empty();
        self.consume(taken);
        Ok(Some((taken, whole)))
    }

    /// Lines the next stretch of the caller's memory up, and the checksums behind the last one.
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
            // Complete now, so its address stays.
            self.pieces
                .push_back((self.checksums.as_ptr() as usize, self.checksums.len()));
        }
    }

    /// Checksums the next `most` bytes, as far as there are blocks. What the caller changes
    /// between sending and this is not stored: the node sums what has arrived.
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

    /// Notes that the kernel took `written` bytes of what is lined up.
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

    /// Everything not yet sent, in memory of its own.
    fn copy_rest(&mut self) -> Vec<u8> {
        let mut rest = Vec::with_capacity(self.remaining as usize);
        while self.remaining > 0 {
            if self.pieces.is_empty() {
                self.gather();
            }
            let Some((address, bytes)) = self.pieces.front().copied() else {
                break;
            };
            // SAFETY: as in `write`: owned by this value or held by the operation.
            rest.extend_from_slice(unsafe {
                std::slice::from_raw_parts(address as *const u8, bytes)
            });
            self.consume(bytes);
        }
        rest
    }
}

impl Place {
    /// The beginning of a block.
    fn at(at: usize) -> Self {
        Self {
            at,
            cursor: BlockCursor::default(),
        }
    }

    /// The next contiguous bytes, at most `most` of them; `None` behind the last block.
    fn next(
        &mut self,
        segments: &Segments,
        blocks: &[u32],
        most: usize,
    ) -> Option<(*const u8, usize)> {
        let block = *blocks.get(self.at)? as usize;
        let (address, bytes) = segments.next(block, &mut self.cursor, most)?;
        if segments.is_at_end(&self.cursor) {
            self.cursor = BlockCursor::default();
            self.at += 1;
        }
        Some((address, bytes))
    }
}
