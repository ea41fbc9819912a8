//! Puts that have been granted memory: receiving, verifying and committing their payload.

use std::io;

use holdfast_checksum::Crc32c;
use holdfast_transport::{IoVector, Stream};

use crate::admission::admitted_put::AdmittedPut;
use crate::connection::context::Context;
use crate::connection::exchange::Exchange;

/// The maximum payload of one read, in bytes: large enough to save system calls, and small enough
/// to still be in the CPU cache when it is checksummed (see docs/decisions/0001).
const PIECE_BYTES: usize = 256 << 10;
/// The maximum number of slots that one read fills.
const PIECE_SLOTS_MAX: usize = 64;
/// The size of each block's checksum. The checksums follow the blocks in the payload.
pub(crate) const CHECKSUM_BYTES: u64 = 4;

impl AdmittedPut {
    /// Stores the blocks whose checksums match the `expected` ones, and responds.
    pub(crate) fn finish(
        self,
        exchange: &mut Exchange,
        context: &mut Context<'_>,
        checksums: &[u32],
        expected: impl Iterator<Item = u32>,
    ) {
        if self.durable {
            return self.sync(exchange, context, checksums, expected);
        }
        let info = self.info;
        let (statuses, epoch) = self.commit(context.shared, checksums, expected);
        exchange.put_done(info, (&statuses, epoch), context);
    }
}

pub(crate) struct Received {
    pub(crate) bytes: usize,
    /// Whether the socket is empty.
    pub(crate) drained: bool,
    /// Whether all blocks and checksums have arrived.
    pub(crate) complete: bool,
}

/// A put whose payload is read from the socket directly into its reserved slots.
pub(crate) struct GrantedPut {
    pub(crate) put: AdmittedPut,
    block_bytes: usize,
    received: u64,
    digest: Crc32c,
    checksums: Vec<u32>,
    trailer: Vec<u8>,
    trailer_received: usize,
}

impl GrantedPut {
    pub(crate) fn new(put: AdmittedPut, block_bytes: u32) -> Self {
        let blocks = put.wanted.len();
        Self {
            put,
            block_bytes: block_bytes as usize,
            received: 0,
            digest: Crc32c::new(),
            checksums: Vec::with_capacity(blocks),
            trailer: vec![0; blocks * CHECKSUM_BYTES as usize],
            trailer_received: 0,
        }
    }

    /// Returns the payload size that the `PutData` frame must have: blocks plus checksums.
    pub(crate) fn payload_bytes(&self) -> u64 {
        self.blocks_bytes() + self.trailer.len() as u64
    }

    pub(crate) fn remaining_bytes(&self) -> u64 {
        self.payload_bytes() - self.received - self.trailer_received as u64
    }

    fn blocks_bytes(&self) -> u64 {
        self.put.wanted.len() as u64 * self.block_bytes as u64
    }

    /// Reads once from the stream directly into the slots, and checksums the new bytes.
    pub(crate) fn receive(
        &mut self,
        stream: &Stream,
        pieces: &mut Vec<IoVector>,
    ) -> io::Result<Received> {
        let wanted = self.gather(pieces);
        // SAFETY: the pieces point into slots that only this put may write, and into its trailer.
        let bytes = match unsafe { stream.read_into(pieces) } {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            Err(error) => return Err(error),
        };
        let into_blocks = (bytes as u64).min(self.blocks_bytes() - self.received) as usize;
        self.checksum(into_blocks);
        self.trailer_received += bytes - into_blocks;
        Ok(Received {
            bytes,
            drained: bytes < wanted,
            complete: self.trailer_received == self.trailer.len()
                && self.received == self.blocks_bytes(),
        })
    }

    /// Fills `pieces` with the destinations of the next read, and returns their total size.
    fn gather(&mut self, pieces: &mut Vec<IoVector>) -> usize {
        pieces.clear();
        let mut bytes = 0;
        let mut block = (self.received / self.block_bytes as u64) as usize;
        let mut from = (self.received % self.block_bytes as u64) as usize;
        while let Some(wanted) = self.put.wanted.get_mut(block) {
            if bytes == PIECE_BYTES || pieces.len() == PIECE_SLOTS_MAX {
                return bytes;
            }
            let buffer = &mut wanted.slot.as_mut_slice()[from..];
            let length = buffer.len().min(PIECE_BYTES - bytes);
            pieces.push(IoVector::of_mut(&mut buffer[..length]));
            bytes += length;
            (block, from) = (block + 1, 0);
            if length < buffer.len() {
                return bytes;
            }
        }
        let piece = IoVector::of_mut(&mut self.trailer[self.trailer_received..]);
        pieces.push(piece);
        bytes + piece.bytes()
    }

    /// Adds the next `bytes` bytes, which lie in the slots, to their blocks' checksums.
    fn checksum(&mut self, mut bytes: usize) {
        while bytes > 0 {
            let block = (self.received / self.block_bytes as u64) as usize;
            let from = (self.received % self.block_bytes as u64) as usize;
            let slot = self.put.wanted[block].slot.as_mut_slice();
            let length = bytes.min(slot.len() - from);
            self.digest.update(&slot[from..from + length]);
            self.received += length as u64;
            bytes -= length;
            if from + length == slot.len() {
                self.checksums.push(self.digest.value());
                self.digest.reset();
            }
        }
    }

    /// Compares the checksums, stores what matches, and answers.
    pub(crate) fn finish(self, exchange: &mut Exchange, context: &mut Context<'_>) {
        let expected = self.trailer.as_chunks::<4>().0.iter();
        let expected = expected.map(|bytes| u32::from_le_bytes(*bytes));
        self.put
            .finish(exchange, context, &self.checksums, expected);
    }
}
