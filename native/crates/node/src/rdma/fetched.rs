//! Verifies and commits the blocks of a put after the NIC has read them.

use holdfast_checksum::Crc32c;

use super::job::Fetched;
use crate::connection::Context;
use crate::connection::exchange::Exchange;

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
    fn advance(&mut self, bytes_max: usize) -> (usize, bool) {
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
}

impl Exchange {
    /// Checksums up to about `bytes_max` bytes of RDMA puts, and finishes the completed puts.
    pub(crate) fn store_fetched(&mut self, bytes_max: usize, context: &mut Context<'_>) {
        let mut share = bytes_max;
        while share > 0
            && let Some(put) = self.fetched.front_mut()
        {
            let (bytes, is_done) = put.advance(share);
            share = share.saturating_sub(bytes);
            if is_done && let Some(put) = self.fetched.pop_front() {
                let Fetched {
                    put: admitted,
                    expected,
                } = *put.fetched;
                admitted.finish(self, context, &put.checksums, expected.into_iter());
            }
        }
    }
}
