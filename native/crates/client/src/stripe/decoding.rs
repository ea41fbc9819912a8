use std::sync::Arc;

use holdfast_erasure::{Decoder, Place, PresentShard, Run, ShardTail, StripeVersion, Workspace};

use super::Stripes;
use super::memory::StripeMemory;
use crate::Segments;
use crate::memory::segments::BlockCursor;
use crate::runtime::workers::Workers;

/// A job that reconstructs the missing data shards of some blocks. It runs without the client's
/// lock, which is safe because nothing else touches the operation's memory by then.
pub(crate) struct DecodeBatch {
    pub token: u64,
    memory: Arc<StripeMemory>,
    segments: Arc<Segments>,
    blocks: Vec<DecodeBlock>,
    /// Each decoded key, and whether its block matches the checksum that it was written with.
    pub results: Vec<(u32, bool)>,
}

struct DecodeBlock {
    key: u32,
    version: StripeVersion,
    shards: Vec<HeldShard>,
}

/// A shard that has arrived.
struct HeldShard {
    slot: usize,
    tail: ShardTail,
    sum: u32,
}

impl DecodeBatch {
    /// Builds the job for the keys in `stripes.computing`. Returns `None` if there is no memory.
    pub(super) fn new(token: u64, stripes: &Stripes, segments: &Arc<Segments>) -> Option<Self> {
        let blocks = stripes.computing.iter().filter_map(|key| {
            let (version, _) = stripes.best_version(*key)?;
            Some(DecodeBlock {
                key: *key,
                version,
                shards: stripes.shards_of(*key, &version),
            })
        });
        Some(Self {
            token,
            memory: Arc::clone(stripes.memory.as_ref()?),
            segments: Arc::clone(segments),
            blocks: blocks.collect(),
            results: Vec::new(),
        })
    }

    /// Decodes every block and fills in `results`.
    pub(crate) fn compute(&mut self, workers: &Arc<Workers>) {
        let mut results: Vec<_> = self.blocks.iter().map(|it| (it.key, false)).collect();
        let bytes = self.blocks.len() * self.segments.block_bytes();
        workers.share(bytes, self.blocks.iter().zip(&mut results), |blocks| {
            let mut workspace = Workspace::new();
            for (block, (_, is_intact)) in blocks {
                *is_intact = self.compute_block(&mut workspace, block);
            }
        });
        self.results = results;
    }

    fn compute_block(&self, workspace: &mut Workspace, block: &DecodeBlock) -> bool {
        let scheme = self.memory.scheme();
        let number = block.key as usize;
        // Copy any shard that arrived in another data shard's slot, which decoding overwrites.
        let strays: Vec<Vec<u8>> = block
            .shards
            .iter()
            .map(|shard| match shard.is_astray(scheme.data()) {
                true => self.memory.copy_of_shard(shard.slot, number),
                false => Vec::new(),
            })
            .collect();
        let present: Vec<PresentShard<'_>> = block
            .shards
            .iter()
            .zip(&strays)
            .map(|(shard, stray)| PresentShard {
                tail: shard.tail,
                sum: shard.sum,
                place: match shard.slot {
                    _ if shard.is_astray(scheme.data()) => Place::At(stray),
                    slot if slot < scheme.data() => Place::InBlock,
                    slot => Place::At(self.memory.parity(slot, number)),
                },
            })
            .collect();
        let runs = block_runs(&self.segments, number);
        // SAFETY: the operation holds the caller's memory and cannot end before this job does. No
        // response is outstanding, so nothing else writes to that memory.
        let rebuilt =
            unsafe { Decoder::of(scheme).rebuild_block(workspace, &block.version, runs, &present) };
        rebuilt.is_ok()
    }
}

impl HeldShard {
    /// Whether the shard arrived in the slot of a different data shard.
    fn is_astray(&self, data: usize) -> bool {
        self.slot < data && usize::from(self.tail.index) != self.slot
    }
}

/// Returns the contiguous ranges of the caller's memory that make up a block.
pub(super) fn block_runs(segments: &Segments, block: usize) -> Vec<Run> {
    let mut cursor = BlockCursor::default();
    let next = || segments.next(block, &mut cursor, usize::MAX);
    std::iter::from_fn(next)
        .map(|(address, bytes)| Run { address, bytes })
        .collect()
}

impl Stripes {
    /// Returns the received shards of one version of a block, without duplicates.
    fn shards_of(&self, key: u32, version: &StripeVersion) -> Vec<HeldShard> {
        let mut shards: Vec<HeldShard> = Vec::new();
        for slot in self.keys[key as usize].held_slots() {
            let Some(tail) = self.tail(slot, key).filter(|tail| tail.version == *version) else {
                continue;
            };
            let known = shards
                .iter()
                .position(|shard| shard.tail.index == tail.index);
            let sum = self.shard_checksum(slot, key, &tail);
            let shard = HeldShard { slot, tail, sum };
            match known {
                // Prefer the duplicate that is in its own slot, because it needs no copy.
                Some(at) if usize::from(tail.index) == slot => shards[at] = shard,
                Some(_) => {}
                None => shards.push(shard),
            }
        }
        shards
    }
}
