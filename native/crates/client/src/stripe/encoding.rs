use std::sync::Arc;

use holdfast_erasure::{Encoder, Scheme, StripeVersion, Workspace};

use super::Stripes;
use super::decoding::block_runs;
use super::memory::StripeMemory;
use crate::client::{Client, Request};
use crate::ops::kind::OperationKind;
use crate::runtime::workers::Workers;
use crate::{ClientError, Segments, SegmentsError};

/// While it encodes, a thread drives the I/O of other calls after this many bytes for each thread.
const LOOK_BYTES: usize = 4 << 20;

impl Client {
    /// Prepares the stripe state of a call, and returns it with the checksums of a put's chunks. A
    /// put's parity is computed here, before the call starts and without holding the client's lock.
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
                sums = memory.encode(segments, self.workers(), || self.keep_moving());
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
    fn encode(
        &self,
        segments: &Segments,
        workers: &Arc<Workers>,
        meanwhile: impl Fn(),
    ) -> Vec<u32> {
        let (shards, block_bytes) = (self.scheme().shards(), segments.block_bytes());
        let mut sums = vec![0; self.blocks() * shards];
        let step = (LOOK_BYTES / block_bytes).max(1) * workers.threads();
        for (first, sums) in (0..).step_by(step).zip(sums.chunks_mut(step * shards)) {
            if first > 0 {
                meanwhile();
            }
            let blocks = sums.chunks_mut(shards).enumerate();
            workers.share(blocks.len() * block_bytes, blocks, |blocks| {
                let mut workspace = Workspace::new();
                for (at, sums) in blocks {
                    self.encode_block(&mut workspace, segments, first + at, sums);
                }
            });
        }
        let of_slot = |slot| sums.iter().skip(slot).step_by(shards).copied();
        (0..shards).flat_map(of_slot).collect()
    }

    /// Computes one block's parity and tails, and writes the checksum of each chunk to `chunk_sums`.
    fn encode_block(
        &self,
        workspace: &mut Workspace,
        segments: &Segments,
        block: usize,
        chunk_sums: &mut [u32],
    ) {
        let scheme = self.scheme();
        let mut parity: Vec<&mut [u8]> = (scheme.data()..scheme.shards())
            .map(|slot| self.parity_mut(slot, block))
            .collect();
        let runs = block_runs(segments, block);
        // SAFETY: the regions are acquired, and the parity buffer does not overlap them.
        let sums = unsafe { Encoder::of(scheme).encode_block(workspace, runs, &mut parity) };
        let sums = sums.expect("segments were checked, and the buffer was made for them");
        let version = StripeVersion {
            scheme,
            block_bytes: segments.block_bytes() as u32,
            block_checksum: sums.block,
        };
        for (slot, chunk_sum) in chunk_sums.iter_mut().enumerate() {
            let tail = version.tail(slot);
            self.set_tail(slot, block, tail.encode());
            *chunk_sum = tail.chunk_checksum(sums.shards[slot]);
        }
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
