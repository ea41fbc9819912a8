use holdfast_engine::{Millis, PutKey, SpaceSpec};
use holdfast_index::Slot;
use holdfast_qos::Flow;
use holdfast_wire::{RecordKey, Stamp};

use super::{End, Health, Payload, Pending, State, Target, of_kind};
use crate::failures::AppendRefused;
use crate::index::{Rank, SpaceConflict, UseTime};
use crate::layout::{Entry, FLAG_DEEPEST, FLAG_DURABLE, FLAG_ENCRYPTED, SegmentKind};
use crate::types::{Append, AppendDone, Appended, Durability, PutFacts};

/// The result of reserving a record for a block.
pub(crate) enum Reserved {
    /// The slot that was reserved for the block, which is not readable yet.
    Slot(Slot),
    /// The block is already stored.
    Present,
    Busy,
    Refused(AppendRefused),
}

/// A caller's block, as opposed to one that reclaim moves.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NewBlock {
    pub(crate) key: PutKey,
    pub(crate) durability: Durability,
    /// The time at which the block was first written, on any node.
    pub(crate) born: Millis,
    /// Whether the block has the largest position of its put.
    pub(crate) deepest: bool,
    pub(crate) stamp: Stamp,
    pub(crate) flow: Flow,
}

pub(crate) fn kind_of(durability: Durability) -> SegmentKind {
    match durability {
        Durability::Cache => SegmentKind::Cache,
        Durability::Durable => SegmentKind::Durable,
    }
}

impl State {
    /// Queues the blocks of one put, and appends the immediate result for each to `out`. If `facts`
    /// is `None`, `blocks` are the whole put, and their last use is now.
    pub(crate) fn append_all(
        &mut self,
        (spec, durability): (&SpaceSpec, Durability),
        blocks: Vec<Append>,
        facts: Option<PutFacts>,
        done: &AppendDone,
        out: &mut Vec<Appended>,
    ) {
        let (time, deepest) = match facts {
            Some(facts) => (self.index.uses.time_at(facts.used), Some(facts.deepest)),
            None => (
                self.use_now().1,
                blocks.iter().map(|it| it.key.position).max(),
            ),
        };
        if durability == Durability::Cache {
            let keys = blocks.iter().filter(|it| !it.is_repair);
            let keys = keys.map(|it| (self.index.hash_of(&it.key.id), it.key.position));
            self.admission.begin_put(spec.tenant, keys, self.now);
        }
        for block in blocks {
            let is_deepest = !block.is_repair && Some(block.key.position) == deepest;
            out.push(self.append(spec, durability, block, (time, is_deepest), done));
        }
    }

    /// Queues a block that was last used at `time`, or returns why it was not queued. `deepest`
    /// marks the largest position of the put.
    fn append(
        &mut self,
        spec: &SpaceSpec,
        durability: Durability,
        append: Append,
        (time, deepest): (UseTime, bool),
        done: &AppendDone,
    ) -> Appended {
        let found = append.block.as_slice().len() as u64;
        if found != u64::from(spec.block_bytes) {
            let expected = spec.block_bytes;
            return self.refused(AppendRefused::Size { found, expected });
        }
        if let Err(reason) = self.takes_blocks_of(spec.block_bytes) {
            return self.refused(reason);
        }
        if durability == Durability::Cache
            && let Err(reason) = self.has_cache_capacity(spec.block_bytes)
        {
            return self.refused(reason);
        }
        if durability == Durability::Durable {
            let record = (self.records).get(&RecordKey::new(spec.space, &append.key.id));
            if record.is_tombstone() && record.stamp > append.stamp {
                return self.refused(AppendRefused::Superseded);
            }
        }
        let born = self.now.saturating_sub(append.age_ms);
        let slot = match self.reserve(spec, durability, append.key, (born, time)) {
            Reserved::Slot(slot) => slot,
            Reserved::Present => return Appended::Present,
            Reserved::Busy => return Appended::Busy,
            Reserved::Refused(reason) => return self.refused(reason),
        };
        let admitted = match durability {
            Durability::Cache => self.admit_cache_block(spec, slot, deepest, append.is_repair),
            Durability::Durable => (self.has_durable_capacity(spec.block_bytes, append.is_repair))
                .and_then(|()| self.obey_durable_limit(spec, append.is_repair)),
        };
        if let Err(reason) = admitted {
            self.index.abort(slot);
            return self.refused(reason);
        }
        let end = End::Append(append.tag, done.clone());
        let payload = Payload::Caller(append.block);
        let new = NewBlock {
            key: append.key,
            durability,
            born,
            deepest,
            stamp: append.stamp,
            flow: append.flow,
        };
        self.enqueue(spec, new, slot, payload, end);
        Appended::Queued
    }

    /// Applies the admission rules and the quota to a cache block whose record is already reserved.
    /// A copy was admitted by the node that it comes from, so only the quota applies to it.
    fn admit_cache_block(
        &mut self,
        spec: &SpaceSpec,
        slot: Slot,
        deepest: bool,
        is_copy: bool,
    ) -> Result<(), AppendRefused> {
        let (record, rank) = (*self.index.record(slot), self.index.uses.rank(slot));
        let hash = self.index.hash_of(&record.id);
        if deepest && !self.index.space_of(&record).reuse.wants_deepest(hash) {
            return Err(AppendRefused::NeverUsed);
        }
        if !is_copy && !self.admission.admits(spec.tenant, rank.position()) {
            return Err(AppendRefused::NotAdmitted);
        }
        self.obey_limit(spec, Some(rank))?;
        if !is_copy {
            self.admission.charge(spec.tenant, spec.block_bytes.into());
        }
        Ok(())
    }

    pub(crate) fn refused(&mut self, reason: AppendRefused) -> Appended {
        match reason {
            AppendRefused::QueueFull { .. } => self.counters.refused_queue += 1,
            AppendRefused::NotAdmitted => self.counters.refused_admission += 1,
            AppendRefused::NeverUsed => self.counters.refused_deepest += 1,
            _ => {}
        }
        Appended::Refused(reason)
    }

    /// Whether a caller's block of this size may be queued at all.
    pub(crate) fn has_capacity(
        &self,
        block_bytes: u32,
        durability: Durability,
    ) -> Result<(), AppendRefused> {
        self.takes_blocks_of(block_bytes)?;
        match durability {
            Durability::Cache => self.has_cache_capacity(block_bytes),
            Durability::Durable => self.has_durable_capacity(block_bytes, false),
        }
    }

    /// Checks the block size and the store's health, but not its free space.
    pub(super) fn takes_blocks_of(&self, block_bytes: u32) -> Result<(), AppendRefused> {
        if block_bytes == 0 {
            return Err(AppendRefused::Empty);
        }
        let block_bytes_max = self.config.block_bytes_max();
        if block_bytes > block_bytes_max {
            return Err(AppendRefused::TooLarge {
                block_bytes,
                block_bytes_max,
            });
        }
        if self.stopping {
            return Err(AppendRefused::Stopped);
        }
        if self.health != Health::Serving {
            return Err(AppendRefused::Failed);
        }
        if self.unresponsive {
            return Err(AppendRefused::Unresponsive);
        }
        Ok(())
    }

    /// Checks that the queue has room for one more cache block. Durable blocks do not count against
    /// this limit, or a backlog of them would keep every cache block out.
    fn has_cache_capacity(&self, block_bytes: u32) -> Result<(), AppendRefused> {
        let queued_bytes = self.queued_bytes[of_kind(SegmentKind::Cache)];
        let bytes_max = self.config.write_queue_bytes_max;
        if queued_bytes + u64::from(block_bytes) > bytes_max.max(block_bytes.into()) {
            return Err(AppendRefused::QueueFull {
                queued_bytes,
                bytes_max,
            });
        }
        Ok(())
    }

    /// Reserves a record for a block, unless the block already has one.
    pub(crate) fn reserve(
        &mut self,
        spec: &SpaceSpec,
        durability: Durability,
        key: PutKey,
        (born, time): (Millis, UseTime),
    ) -> Reserved {
        let (id, tick) = (key.id, self.tick());
        let space = match self.index.admit_space(spec, kind_of(durability)) {
            Ok(space) => space,
            Err(conflict) => return Reserved::Refused(refusal(conflict)),
        };
        if let Some(unit_ms) = self.index.spaces().get(space).end_unit_ms() {
            self.note_unit(unit_ms);
        }
        if let Some(slot) = self.index.find(space, &id) {
            let record = *self.index.record(slot);
            if record.place.page().is_none() {
                return Reserved::Busy;
            }
            if !self.is_over(&record) {
                // A repeated put counts as a use of the block.
                self.index.touch(slot, (tick, time));
                return Reserved::Present;
            }
            self.counters.expired += 1;
            self.forget(slot);
        }
        let rank = Rank::new(time, key.position);
        let begun = self.index.begin(space, id, born, self.now, (tick, rank));
        begun.map_or_else(
            || {
                Reserved::Refused(AppendRefused::IndexFull {
                    blocks_max: self.config.blocks_max,
                })
            },
            Reserved::Slot,
        )
    }

    /// Queues a block whose record is reserved.
    pub(crate) fn enqueue(
        &mut self,
        spec: &SpaceSpec,
        new: NewBlock,
        slot: Slot,
        payload: Payload,
        end: End,
    ) {
        let (crc, write_id) = match &payload {
            Payload::Caller(block) => (block.crc(), block.write_id()),
            Payload::Moved(_) => (0, 0),
        };
        self.index.describe(slot, crc, write_id);
        let NewBlock {
            key,
            durability,
            born,
            deepest,
            stamp,
            flow,
        } = new;
        let durable = durability == Durability::Durable;
        let durable_flag = if durable { FLAG_DURABLE } else { 0 };
        let deepest_flag = if deepest { FLAG_DEEPEST } else { 0 };
        let encrypted_flag = FLAG_ENCRYPTED * u8::from(self.encryption.is_on());
        let entry = Entry {
            id: key.id,
            tenant: spec.tenant,
            space: spec.space,
            payload_bytes: spec.block_bytes,
            crc,
            write_id,
            position: key.position,
            page: 0,
            birth_s: (born / 1000) as u32,
            ttl_s: spec.ttl_s,
            priority: spec.priority,
            flags: durable_flag | deepest_flag | encrypted_flag,
            stamp,
        };
        let kind = of_kind(kind_of(durability));
        self.queued_bytes[kind] += u64::from(spec.block_bytes);
        self.queued_blocks += 1;
        self.add_queued(&entry, kind_of(durability));
        let pending = Pending {
            entry,
            payload: Some(payload),
            target: Target::Block(slot),
            wants_sync: durable,
            end,
        };
        match durability {
            Durability::Durable => self.queues[kind].push_fair(flow, pending),
            Durability::Cache => self.queues[kind].push_back(pending),
        }
    }
}

fn refusal(conflict: SpaceConflict) -> AppendRefused {
    match conflict {
        SpaceConflict::Mismatch {
            tenant,
            block_bytes,
        } => AppendRefused::SpaceMismatch {
            tenant,
            block_bytes,
        },
        SpaceConflict::Kind => AppendRefused::SpaceDurability,
        SpaceConflict::TooMany => AppendRefused::TooManySpaces,
    }
}
