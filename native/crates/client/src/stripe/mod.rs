//! Blocks of erasure-coded spaces. Each has k data shards and m parity shards, one per node.
//!
//! A shard is stored as a *chunk*: an ordinary block with the same id, which holds the shard and a
//! tail that identifies the shard and the block's version (docs/reference/formats.md, "Stripes").
//! Chunks are transferred by ordinary requests. Their segments point to the caller's memory for
//! data shards and to a client buffer for the rest, so data shards arrive in place, and parity
//! costs nothing unless it is needed.
//!
//! **Reads** request k chunks, plus one for each that is missing or slower than usual. The first k
//! of one version are used, and the other requests are cancelled. **Puts** go to all k + m nodes,
//! and succeed once k + `spare_chunks` chunks are stored, or k if the other nodes are away.

pub(crate) mod buffer_pool;
pub(crate) mod buffers;
pub(crate) mod decoding;
mod encoding;
mod hedge;
pub(crate) mod key;
pub(crate) mod latency;
pub(crate) mod memory;
mod read;
mod replacement;
pub(crate) mod scheduler;
mod write;

use std::sync::Arc;
use std::time::Instant;

use crate::ops::kind::OperationKind;

use holdfast_erasure::{SHARD_TAIL_BYTES, Scheme, ShardTail, StripeVersion};

use key::StripeKey;
use memory::StripeMemory;

/// The erasure coding state of one operation.
pub(crate) struct Stripes {
    pub scheme: Scheme,
    block_bytes: usize,
    /// The memory of the chunks, if the call is a get or a put.
    pub memory: Option<Arc<StripeMemory>>,
    /// One entry for each key.
    pub keys: Vec<StripeKey>,
    /// For a put or pin, the node of each slot, key by key. A node that has a chunk keeps its slot
    /// even if a newer map differs, so that no node is counted in two slots.
    nodes: Vec<Option<u64>>,
    /// For a get, the CRC-32C of each chunk that has arrived, ordered by slot and then by key.
    chunk_sums: Vec<u32>,
    /// The keys that have enough shards but need decoding.
    computable: Vec<u32>,
    /// The keys of the decode job that is queued or running, sorted.
    computing: Vec<u32>,
    /// The number of checks for slow nodes that have been scheduled.
    hedge_checks: u32,
    /// For a put, when every key first had enough chunks stored.
    counted_at: Option<Instant>,
}

/// Returns the memory that one block of a call needs, including the client's buffer. A read's
/// parity is counted in full, although most reads touch none of it.
pub(crate) fn stripe_bytes(scheme: Scheme, block_bytes: usize, kind: OperationKind) -> u64 {
    match kind {
        OperationKind::Put | OperationKind::Get => {
            let chunk_bytes = scheme.shard_bytes(block_bytes) + SHARD_TAIL_BYTES;
            (scheme.shards() * chunk_bytes) as u64
        }
        _ => block_bytes as u64,
    }
}

/// What a read still needs for a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadProgress {
    /// The key needs this many more chunks than it has or expects.
    Short(usize),
    /// The chunks that are expected may suffice.
    Expecting,
    /// Every data shard is in its own slot, or the call transfers no payload and found enough.
    Whole,
    /// The missing data shards can be computed.
    Computable,
}

impl Stripes {
    pub(crate) fn new(
        scheme: Scheme,
        block_bytes: usize,
        keys: usize,
        memory: Option<Arc<StripeMemory>>,
    ) -> Self {
        Self {
            scheme,
            block_bytes,
            keys: vec![StripeKey::default(); keys],
            nodes: Vec::new(),
            chunk_sums: match memory {
                Some(_) => vec![0; scheme.shards() * keys],
                None => Vec::new(),
            },
            computable: Vec::new(),
            computing: Vec::new(),
            hedge_checks: 0,
            counted_at: None,
            memory,
        }
    }

    /// Decodes the tail in a slot, if it is valid and matches this space's scheme and block size.
    fn tail(&self, slot: usize, key: u32) -> Option<ShardTail> {
        let bytes = self.memory.as_ref()?.tail(slot, key as usize);
        let tail = ShardTail::decode(&bytes).ok()?;
        let version = tail.version;
        let ours =
            version.scheme == self.scheme && version.block_bytes as usize == self.block_bytes;
        ours.then_some(tail)
    }

    /// Records the checksum of a chunk that has arrived.
    fn note_sum(&mut self, slot: usize, key: u32, sum: u32) {
        let keys = self.keys.len();
        if let Some(known) = self.chunk_sums.get_mut(slot * keys + key as usize) {
            *known = sum;
        }
    }

    fn shard_checksum(&self, slot: usize, key: u32, tail: &ShardTail) -> u32 {
        tail.shard_checksum(self.chunk_sums[slot * self.keys.len() + key as usize])
    }

    /// Whether what arrived in a slot is a chunk of this space.
    fn is_chunk(&self, slot: usize, key: u32) -> bool {
        self.memory.is_none() || self.tail(slot, key).is_some()
    }

    /// Returns the version with the most distinct shards received, and their number.
    fn best_version(&self, key: u32) -> Option<(StripeVersion, usize)> {
        self.versions(key)
            .into_iter()
            .map(|(version, indices)| (version, indices.count_ones() as usize))
            .max_by_key(|(_, shards)| *shards)
    }

    /// Returns each version that has shards here, with a bitmap of their indices.
    fn versions(&self, key: u32) -> Vec<(StripeVersion, u64)> {
        let mut versions: Vec<(StripeVersion, u64)> = Vec::new();
        for slot in self.keys[key as usize].held_slots() {
            let Some(tail) = self.tail(slot, key) else {
                continue;
            };
            let bit = 1u64 << tail.index;
            match versions
                .iter_mut()
                .find(|(known, _)| *known == tail.version)
            {
                Some((_, indices)) => *indices |= bit,
                None => versions.push((tail.version, bit)),
            }
        }
        versions
    }

    /// Returns the number of received shards that can be decoded together.
    fn usable_shards(&self, key: u32) -> usize {
        let held = self.keys[key as usize].held();
        if self.memory.is_none() || held < self.scheme.data() {
            // Fewer than k shards cannot be decoded anyway, so their versions do not matter yet.
            return held;
        }
        self.best_version(key).map_or(0, |(_, shards)| shards)
    }

    fn progress(&self, key: u32) -> ReadProgress {
        let (data, shards) = (self.scheme.data(), self.usable_shards(key));
        if shards < data {
            let lacking = data - shards;
            let expected = self.keys[key as usize].expected();
            return match expected < lacking {
                true => ReadProgress::Short(lacking - expected),
                false => ReadProgress::Expecting,
            };
        }
        if self.memory.is_none() || self.lies_in_place(key) {
            return ReadProgress::Whole;
        }
        ReadProgress::Computable
    }

    /// Whether each data slot holds its own shard, all of one version.
    fn lies_in_place(&self, key: u32) -> bool {
        let first = self.held_tail(0, key).map(|tail| tail.version);
        first.is_some()
            && (0..self.scheme.data()).all(|slot| {
                self.held_tail(slot, key).is_some_and(|tail| {
                    usize::from(tail.index) == slot && Some(tail.version) == first
                })
            })
    }

    fn held_tail(&self, slot: usize, key: u32) -> Option<ShardTail> {
        let held = self.keys[key as usize]
            .held_slots()
            .any(|other| other == slot);
        held.then(|| self.tail(slot, key)).flatten()
    }

    /// Bytes of a chunk: a shard and its tail.
    pub(crate) fn chunk_bytes(&self) -> usize {
        self.scheme.shard_bytes(self.block_bytes) + SHARD_TAIL_BYTES
    }
}

#[cfg(test)]
mod tests;
