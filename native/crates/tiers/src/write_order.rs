//! The order in which waiting blocks are written to flash.
//!
//! When puts arrive faster than the disk writes, memory evicts some blocks before they are written.
//! Each node therefore writes the lowest prompt positions first, and among those the newest put.
//! All nodes then lose only the ends of prompts, and the written blocks form whole prefixes. A
//! prefix that is put again after it was lost goes first, because it is known to be reused. Tenants
//! take turns.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use holdfast_engine::{Millis, PutKey, SpaceSpec};
use holdfast_flash::PutFacts;

use crate::reserved_block::PendingWrite;
use crate::seen_ids::SeenIds;

/// Blocks of one put that wait to be written.
pub(crate) struct Put {
    pub(crate) spec: SpaceSpec,
    pub(crate) write_id: u32,
    pub(crate) born: Millis,
    pub(crate) facts: PutFacts,
    pub(crate) is_copy: bool,
    /// The highest position among the blocks that an earlier put also stored.
    known: Option<u32>,
    /// In descending order of position while the put waits, and ascending once it is taken.
    pub(crate) keys: Vec<PutKey>,
}

/// A block's write priority: whether it is new, and its prompt position. Lower values go first.
type Depth = (bool, u32);

/// The depth of a put's next block, and a number that is larger for a later put.
type Turn = (Depth, Reverse<u64>);

impl Put {
    fn depth(&self, key: &PutKey) -> Depth {
        (Some(key.position) > self.known, key.position)
    }
}

/// The puts that wait, by tenant.
#[derive(Default)]
pub(crate) struct WriteOrder {
    tenants: BTreeMap<u32, Waiting>,
    /// The next turn goes to the first tenant whose number is at least this.
    next_tenant: u32,
    last_number: u64,
    seen: SeenIds,
    blocks: usize,
    copies: usize,
}

#[derive(Default)]
struct Waiting {
    puts: BTreeMap<Turn, Put>,
    blocks: usize,
}

impl WriteOrder {
    pub(crate) fn blocks(&self) -> usize {
        self.blocks
    }

    /// The number of waiting blocks that repair or rebalancing has copied here.
    pub(crate) fn copies(&self) -> usize {
        self.copies
    }

    /// Adds committed blocks, grouped by their put.
    pub(crate) fn push(&mut self, names: &[PendingWrite]) {
        let put_of = |it: &PendingWrite| (it.spec, it.write_id, it.born, it.used, it.is_copy);
        for names in names.chunk_by(|one, other| put_of(one) == put_of(other)) {
            let (spec, write_id, born, used, is_copy) = put_of(&names[0]);
            let keys: Vec<PutKey> = names.iter().map(|name| name.key).collect();
            let deepest = keys.iter().map(|key| key.position).max().unwrap_or(0);
            let known = keys.iter().filter(|key| self.seen.saw(spec.space, &key.id));
            let known = known.map(|key| key.position).max();
            self.insert(Put {
                known,
                spec,
                write_id,
                born,
                facts: PutFacts { used, deepest },
                is_copy,
                keys,
            });
        }
    }

    /// Adds a put, or returns a part of one that was taken and could not be written.
    pub(crate) fn insert(&mut self, mut put: Put) {
        put.keys.sort_by_key(|key| Reverse(key.position));
        let Some(next) = put.keys.last() else { return };
        self.last_number += 1;
        let turn = (put.depth(next), Reverse(self.last_number));
        self.count(&put, 0, put.keys.len());
        let waiting = self.tenants.entry(put.spec.tenant).or_default();
        waiting.puts.insert(turn, put);
    }

    /// Removes the next blocks to write, up to `bytes_max`, or one larger block if `is_idle`. It
    /// takes up to `bytes_min` from one put even if other puts have lower positions.
    pub(crate) fn take(&mut self, bytes_min: u64, bytes_max: u64, is_idle: bool) -> Option<Put> {
        let later = self.tenants.range(self.next_tenant..).next();
        let (&tenant, waiting) = later.or_else(|| self.tenants.first_key_value())?;
        let block_bytes = u64::from(waiting.puts.first_key_value()?.1.spec.block_bytes);
        if block_bytes > bytes_max && !is_idle {
            return None;
        }
        self.next_tenant = tenant.wrapping_add(1);
        let puts = &mut self.tenants.get_mut(&tenant)?.puts;
        let ((_, number), mut rest) = puts.pop_first()?;
        let rival = puts
            .first_key_value()
            .map_or((true, u32::MAX), |(turn, _)| turn.0);
        let ahead = rest
            .keys
            .iter()
            .rev()
            .take_while(|key| rest.depth(key) <= rival);
        let wanted = ahead.count().max((bytes_min / block_bytes) as usize);
        let count = wanted
            .min((bytes_max / block_bytes) as usize)
            .clamp(1, rest.keys.len());
        let keys = rest.keys.drain(rest.keys.len() - count..).rev().collect();
        let taken = Put { keys, ..rest };
        if let Some(next) = rest.keys.last() {
            puts.insert((rest.depth(next), number), rest);
        }
        self.count(&taken, count, 0);
        Some(taken)
    }

    /// Drops the put with the deepest position, of the tenant that has the most blocks waiting.
    /// Returns the number of its blocks.
    pub(crate) fn drop_deepest(&mut self) -> usize {
        let largest = self.tenants.values_mut().max_by_key(|it| it.blocks);
        let Some((_, put)) = largest.and_then(|it| it.puts.pop_last()) else {
            return 0;
        };
        self.count(&put, put.keys.len(), 0);
        put.keys.len()
    }

    fn count(&mut self, put: &Put, left: usize, arrived: usize) {
        self.blocks = self.blocks + arrived - left;
        if put.is_copy {
            self.copies = self.copies + arrived - left;
        }
        let waiting = self.tenants.entry(put.spec.tenant).or_default();
        waiting.blocks = waiting.blocks + arrived - left;
        if waiting.blocks == 0 {
            self.tenants.remove(&put.spec.tenant);
        }
    }
}
