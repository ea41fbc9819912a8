//! Receives the payload of a get into the caller's memory and verifies its checksums.

use std::sync::Arc;

use holdfast_checksum::Crc32c;
use holdfast_transport::{IoVector, Stream};
use holdfast_wire::KeyStatus;

use super::failure::ConnectionFailure;
use super::receiver::{Step, received};
use crate::Segments;
use crate::memory::segments::BlockCursor;
use crate::ops::request::{Expected, Request};

/// The bytes that are transferred and checksummed in one step, chosen to fit the L2 cache.
pub(crate) const PIECE_BYTES: usize = 256 << 10;

/// The maximum number of I/O vectors in one system call.
const PIECES_MAX: usize = 512;

/// The progress of receiving one get's blocks into the caller's memory.
pub(crate) struct PayloadReceive {
    pub request: Request,
    segments: Arc<Segments>,
    blocks: Vec<Expected>,
    at: usize,
    cursor: BlockCursor,
    digest: Crc32c,
    /// The payload bytes that have not arrived yet.
    pub remaining: u64,
}

/// Appends I/O vectors for the request's blocks at `places`, starting at `cursor` in the first
/// block. Stops at the limits of one system call, and returns the bytes covered.
pub(crate) fn line_up(
    segments: &Segments,
    request: &Request,
    places: impl Iterator<Item = usize>,
    mut cursor: BlockCursor,
    vectors: &mut Vec<IoVector>,
) -> usize {
    let mut room = PIECE_BYTES;
    for place in places {
        let block = request.block(place);
        while room > 0 && vectors.len() < PIECES_MAX {
            let Some((address, bytes)) = segments.next(block, &mut cursor, room) else {
                break;
            };
            vectors.push(IoVector::new(address, bytes));
            room -= bytes;
        }
        if room == 0 || vectors.len() == PIECES_MAX {
            break;
        }
        cursor = BlockCursor::default();
    }
    PIECE_BYTES - room
}

impl PayloadReceive {
    /// Prepares to receive `blocks` of `request`, which arrive back to back.
    pub(crate) fn new(request: Request, segments: Arc<Segments>, blocks: Vec<Expected>) -> Self {
        let remaining = blocks.len() as u64 * segments.block_bytes() as u64;
        Self {
            request,
            segments,
            blocks,
            at: 0,
            cursor: BlockCursor::default(),
            digest: Crc32c::new(),
            remaining,
        }
    }

    /// Reads once into the caller's memory, and checksums the bytes while they are in the CPU
    /// cache.
    pub(crate) fn receive(&mut self, stream: &Stream) -> Result<Step, ConnectionFailure> {
        let mut vectors = Vec::with_capacity(16);
        let places = self.blocks[self.at..].iter().map(|block| block.at);
        let offered = line_up(
            &self.segments,
            &self.request,
            places,
            self.cursor,
            &mut vectors,
        );
        // SAFETY: the operation holds these regions until it ends, and it ends only after this
        // payload was diverted or its connection dropped; both need the lock that is held here.
        let bytes = received(unsafe { stream.read_into(&vectors) })?;
        self.advance(bytes);
        Ok(Step::Moved(bytes, bytes == offered))
    }

    /// Checksums and counts the next `bytes` bytes, which are already in the caller's memory.
    pub(crate) fn advance(&mut self, mut bytes: usize) {
        while bytes > 0 {
            let block = self.block(self.at);
            if let Some((address, run)) = self.segments.next(block, &mut self.cursor, bytes) {
                // SAFETY: these bytes were just received into memory that the operation holds.
                self.digest
                    .update(unsafe { std::slice::from_raw_parts(address, run) });
                self.remaining -= run as u64;
                bytes -= run;
            }
            self.end_block_if_whole();
        }
    }

    /// Copies payload that was read together with a frame. Returns the number of bytes consumed.
    pub(crate) fn copy_from(&mut self, bytes: &[u8]) -> usize {
        let mut taken = 0;
        while taken < bytes.len() && self.at < self.blocks.len() {
            let rest = &bytes[taken..];
            let block = self.block(self.at);
            if let Some((address, run)) = self.segments.next(block, &mut self.cursor, rest.len()) {
                // SAFETY: the run lies in memory that the operation holds; the buffer is ours.
                unsafe { std::ptr::copy_nonoverlapping(rest.as_ptr(), address, run) };
                self.digest.update(&rest[..run]);
                self.remaining -= run as u64;
                taken += run;
            }
            self.end_block_if_whole();
        }
        taken
    }

    fn end_block_if_whole(&mut self) {
        if !self.cursor.is_at_end {
            return;
        }
        let Expected { at, answer } = self.blocks[self.at];
        let matches = self.digest.value() == answer.crc;
        self.request.results[at] = Some(if matches {
            KeyStatus::Hit
        } else {
            self.request
                .corrupt
                .push((self.request.ids[at], answer.write_id));
            KeyStatus::Corrupt
        });
        self.digest.reset();
        self.cursor = BlockCursor::default();
        self.at += 1;
    }

    /// Returns the index in `segments` of the block that arrives at position `at`.
    fn block(&self, at: usize) -> usize {
        self.request.block(self.blocks[at].at)
    }
}
