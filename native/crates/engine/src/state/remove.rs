use super::State;
use crate::BlockId;
use crate::record::SpaceHandle;

/// The number of slots examined when a space is dropped. Sweeps and eviction free the rest.
const DROP_SLOTS: usize = 65_536;

impl State {
    pub(crate) fn delete(&mut self, space: u32, ids: &[BlockId], out: &mut [bool]) {
        let handle = self.spaces.handle(space);
        for (id, deleted) in ids.iter().zip(out) {
            *deleted = handle.is_some_and(|handle| self.delete_one(handle, id, None));
        }
    }

    pub(crate) fn delete_writes(
        &mut self,
        space: u32,
        writes: &[(BlockId, u32)],
        out: &mut [bool],
    ) {
        let handle = self.spaces.handle(space);
        for ((id, write_id), deleted) in writes.iter().zip(out) {
            *deleted = handle.is_some_and(|handle| self.delete_one(handle, id, Some(*write_id)));
        }
    }

    pub(crate) fn forget(&mut self, space: u32, ids: &[BlockId]) {
        let Some(handle) = self.spaces.handle(space) else {
            return;
        };
        for id in ids {
            if let Some(slot) = self.find(handle, id)
                && self.extents.record(slot).is_visible()
            {
                self.discard(slot);
            }
        }
    }

    /// Deletes one block, or cancels an incoming copy of it. A put in progress is left alone, as if
    /// it had come after the delete.
    fn delete_one(&mut self, handle: SpaceHandle, id: &BlockId, write_id: Option<u32>) -> bool {
        let Some(slot) = self.find(handle, id) else {
            return false;
        };
        let record = self.extents.record(slot);
        if write_id.is_some_and(|write_id| write_id != record.write_id) {
            return false;
        }
        if record.is_copying() {
            self.unlink(slot);
            return false;
        }
        if !record.is_visible() {
            return false;
        }
        self.counters.deleted += 1;
        self.discard(slot);
        true
    }

    /// Makes every block of the space unreachable at once and frees what can be freed quickly.
    pub(crate) fn drop_space(&mut self, space: u32) {
        let Some(handle) = self.spaces.drop_space(space) else {
            return;
        };
        let class = self.spaces.get(handle).class;
        let mut looked = 0;
        for number in self.classes[class as usize].extents.clone() {
            for place in 0..self.extents.extent(number).slots() {
                if looked == DROP_SLOTS {
                    return;
                }
                looked += 1;
                let record = &self.extents.extent(number).records[place];
                if record.space() == handle && record.is_visible() {
                    self.counters.deleted += 1;
                    self.unlink(self.extents.slot(number, place));
                }
            }
            self.release_if_empty(number);
        }
    }
}
