//! Checksums the blocks of a put after the NIC has read them.

use holdfast_checksum::Crc32c;

use super::job::Fetched;
use crate::admission::admitted_put::AdmittedPut;

/// The bytes that are checksummed in one step. They fit into the L2 cache.
const SLICE_BYTES: usize = 256 << 10;

/// A put whose blocks have arrived by RDMA, and are checksummed over several turns.
pub(crate) struct FetchedPut {
    fetched: Box<Fetched>,
    block: usize,
    at: usize,
    digest: Crc32c,
    checksums: Vec<u32>,
}

impl FetchedPut {
    pub(super) fn new(fetched: Box<Fetched>) -> Self {
        Self {
            fetched,
            block: 0,
            at: 0,
            digest: Crc32c::new(),
            checksums: Vec::new(),
        }
    }

    /// Checksums about `bytes_max` bytes. Returns the number, and whether all blocks are done.
    pub(crate) fn advance(&mut self, bytes_max: usize) -> (usize, bool) {
        let mut done = 0;
        while let Some(wanted) = self.fetched.put.wanted.get_mut(self.block) {
            if done >= bytes_max {
                return (done, false);
            }
            let block = wanted.slot.as_mut_slice();
            let end = block.len().min(self.at + SLICE_BYTES);
            self.digest.update(&block[self.at..end]);
            done += end - self.at;
            self.at = end;
            if end == block.len() {
                self.checksums.push(self.digest.value());
                self.digest.reset();
                (self.block, self.at) = (self.block + 1, 0);
            }
        }
        (done, true)
    }

    /// Returns the put, the checksums of its blocks, and those that the caller expects.
    pub(crate) fn into_parts(self) -> (AdmittedPut, Vec<u32>, Vec<u32>) {
        (self.fetched.put, self.checksums, self.fetched.expected)
    }
}
