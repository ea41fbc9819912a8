use std::sync::Arc;

use holdfast_erasure::{Encoder, Scheme, StripeVersion, Workspace};

use super::Stripes;
use super::decoding::block_runs;
use super::memory::StripeMemory;
use crate::client::{Client, Request};
use crate::ops::kind::OperationKind;
use crate::{ClientError, Segments, SegmentsError};

/// While it encodes, a thread drives the I/O of other calls each time it has done this many bytes.
const LOOK_BYTES: usize = 4 << 20;

impl Client {
    /// Prepares the stripe state of a call, and returns it with the checksums of a put's chunks. A
    /// put's parity is computed here, on the caller's thread and without holding the client's lock.
    pub(crate) fn stripes(
        &self,
        request: &Request<'_>,
        scheme: Scheme,
        block_bytes: usize,
    ) -> Result<(Option<Box<Stripes>>, Vec<u32>), ClientError> {
        let mut sums = Vec::new();
        let keys = request.keys.len();
        let memory = match (request.kind, &request.segments) {
            (OperationKind::Exists | OperationKind::Pin, _) => None,
            (_, Some(segments)) if segments.is_on_device() => {
                return Err(SegmentsError::StripedOnDevice.into());
            }
            (OperationKind::Get, Some(segments)) => {
                Some(StripeMemory::new(scheme, segments, self.buffers(), None)?)
            }
            (OperationKind::Put, Some(segments)) => {
                let state = self.lock()?;
                let pool = state
                    .rdma
                    .is_in_use()
                    .then(|| Arc::clone(&state.rdma.buffers().parity));
                drop(state);
                let memory = StripeMemory::new(scheme, segments, self.buffers(), pool.as_ref())?;
                segments.acquire()?;
                sums = memory.encode(segments, || self.keep_moving());
                segments.release();
                Some(memory)
            }
            _ => return Ok((None, sums)),
        };
        let memory = memory.map(Arc::new);
        let stripes = Stripes::new(scheme, block_bytes, keys, memory);
        Ok((Some(Box::new(stripes)), sums))
    }
}

impl StripeMemory {
    /// Computes every block's parity and tails, and returns the chunks' checksums, slot by slot.
    /// The caller must have acquired the regions. `meanwhile` is called about every `LOOK_BYTES`.
    fn encode(&self, segments: &Segments, meanwhile: impl Fn()) -> Vec<u32> {
        let scheme = self.scheme();
        let encoder = Encoder::of(scheme);
        let mut workspace = Workspace::new();
        let mut chunk_sums = vec![0; scheme.shards() * self.blocks()];
        let blocks_between_looks = (LOOK_BYTES / segments.block_bytes()).max(1);
        for block in 0..self.blocks() {
            if (block + 1) % blocks_between_looks == 0 {
                meanwhile();
            }
            let mut parity: Vec<&mut [u8]> = (scheme.data()..scheme.shards())
                .map(|slot| self.parity_mut(slot, block))
                .collect();
            // SAFETY: the regions are acquired, and the parity buffer does not overlap them.
            let sums = unsafe {
                encoder.encode_block(&mut workspace, block_runs(segments, block), &mut parity)
            };
            let sums = sums.expect("segments were checked, and the buffer was made for them");
            let version = StripeVersion {
                scheme,
                block_bytes: segments.block_bytes() as u32,
                block_checksum: sums.block,
            };
            for slot in 0..scheme.shards() {
                let tail = version.tail(slot);
                self.set_tail(slot, block, tail.encode());
                let sum = tail.chunk_checksum(sums.shards[slot]);
                chunk_sums[slot * self.blocks() + block] = sum;
            }
        }
        chunk_sums
    }

    /// Returns the memory for writing one parity shard of a block.
    #[allow(clippy::mut_from_ref)]
    fn parity_mut(&self, slot: usize, block: usize) -> &mut [u8] {
        let address = self.parity_address(slot, block);
        // SAFETY: the shard is inside the buffer, which no connection uses yet, and `encode`
        // borrows each shard only once.
        unsafe { std::slice::from_raw_parts_mut(address, self.shard_bytes()) }
    }
}
