use std::collections::BTreeMap;

use holdfast_engine::{BlockId, ListedBlock, Millis};
use holdfast_index::Slot;
use holdfast_wire::group_of;

use super::{Health, State};

/// The most slots that one call examines, which bounds the time for which the lock is held.
const LOOK_SLOTS_MAX: u32 = 65_536;

impl State {
    /// Deletes the blocks whose space and group `keep` rejects, including unfinished writes, among
    /// `slots` records starting at `from`. Returns the next slot, or 0 at the end.
    pub(crate) fn retain_groups(
        &mut self,
        from: Slot,
        slots: u32,
        group_count: u32,
        keep: &dyn Fn(u32, u32) -> bool,
    ) -> Slot {
        if from == 0 {
            (self.records).retain_tombstones(|key| keep(key.space, key.group(group_count)));
        }
        let used = self.index.slots_used();
        let end = from.saturating_add(slots.min(LOOK_SLOTS_MAX)).min(used);
        let mut left: BTreeMap<u32, Vec<BlockId>> = BTreeMap::new();
        for slot in from..end {
            let record = self.index.record(slot);
            if record.place.space() == 0 {
                continue;
            }
            let space = self.index.space_of(record);
            if !space.dropped && !keep(space.number, group_of(&record.id, group_count)) {
                left.entry(space.number).or_default().push(record.id);
            }
        }
        for (space, ids) in left {
            self.delete(space, &ids, &[], &mut vec![false; ids.len()], None);
        }
        if end >= used { 0 } else { end }
    }

    /// Appends up to `limit` blocks of wanted groups, starting at `from`. Returns the next slot, or
    /// 0 at the end.
    pub(crate) fn list(
        &mut self,
        from: Slot,
        limit: usize,
        group_count: u32,
        wanted: &dyn Fn(u32) -> bool,
        now: Millis,
        out: &mut Vec<ListedBlock>,
    ) -> Slot {
        self.note(now);
        if self.health == Health::Lost {
            // The disk is unreadable. List no blocks, so that they are not counted as replicas.
            return 0;
        }
        let full = out.len().saturating_add(limit);
        let used = self.index.slots_used();
        let end = from.saturating_add(LOOK_SLOTS_MAX).min(used);
        for slot in from..end {
            if out.len() >= full {
                return slot;
            }
            let Some(location) = self.locate_slot(slot) else {
                continue;
            };
            if !wanted(group_of(&location.id, group_count)) {
                continue;
            }
            let ttl_ms = u64::from(location.spec.ttl_s) * 1000;
            out.push(ListedBlock {
                id: location.id,
                space: location.spec.space,
                tenant: location.spec.tenant,
                block_bytes: location.payload_bytes,
                crc: location.crc,
                write_id: location.write_id,
                position: location.position,
                idle_ms: location.idle_ms,
                ttl_left_ms: (ttl_ms != 0).then(|| ttl_ms.saturating_sub(location.age_ms)),
            });
        }
        if end >= used { 0 } else { end }
    }
}
