use holdfast_engine::{BlockId, Millis};
use holdfast_flash::{DeleteDone, Deletion};

use crate::TieredStore;

impl TieredStore {
    /// Deletes blocks from both tiers, and reports for each id whether it was stored. Once `done`
    /// reports success, the blocks cannot reappear after a crash. `done` may run before this
    /// returns, or on the flash thread.
    ///
    /// # Panics
    /// Panics if `out` and `ids` differ in length.
    pub fn delete(
        &self,
        space: u32,
        ids: &[BlockId],
        now: Millis,
        out: &mut [bool],
        done: DeleteDone,
    ) {
        let written_by = self.written_by(space, ids, now);
        self.delete_logged(space, (ids, &written_by), now, out, done);
    }

    /// As [`Self::delete`], with the write id that each tombstone names. After a restart,
    /// [`Self::take_deletions`] returns those that name one.
    ///
    /// # Panics
    /// Panics if `out` and `ids` differ in length.
    pub fn delete_logged(
        &self,
        space: u32,
        (ids, written_by): (&[BlockId], &[Option<u32>]),
        now: Millis,
        out: &mut [bool],
        done: DeleteDone,
    ) {
        let Some(tier) = self.tier() else {
            self.memory().delete(space, ids, out);
            return done(Ok(()));
        };
        let mut on_flash = vec![false; ids.len()];
        let order = tier.order.lock();
        let written_by: Vec<u32> = written_by.iter().map(|it| it.unwrap_or(0)).collect();
        let now = tier.time(now);
        // Delete from flash first. A concurrent read checks flash before it commits its block to
        // memory, so it cannot bring the block back.
        tier.flash
            .delete_durable(space, ids, &written_by, now, &mut on_flash, done);
        self.memory().delete(space, ids, out);
        drop(order);
        for (out, on_flash) in out.iter_mut().zip(on_flash) {
            *out |= on_flash;
        }
    }

    /// Returns false while flash has too many tombstones queued. A delete that comes anyway still
    /// works.
    #[must_use]
    pub fn takes_deletes(&self) -> bool {
        self.tier().is_none_or(|tier| tier.flash.takes_deletes())
    }

    /// Deletes each block only if it still has the given write id, and reports whether it did.
    ///
    /// # Panics
    /// Panics if `out` and `writes` differ in length.
    pub fn delete_writes(
        &self,
        space: u32,
        writes: &[(BlockId, u32)],
        now: Millis,
        out: &mut [bool],
    ) {
        let mut on_flash = vec![false; writes.len()];
        let order = self.tier().map(|tier| {
            let order = tier.order.lock();
            let now = tier.time(now);
            tier.flash.delete_writes(space, writes, now, &mut on_flash);
            order
        });
        self.memory().delete_writes(space, writes, out);
        drop(order);
        for (out, on_flash) in out.iter_mut().zip(on_flash) {
            *out |= on_flash;
        }
    }

    /// Returns whether the block is stored durably.
    #[must_use]
    pub fn holds_durably(&self, space: u32, id: &BlockId) -> bool {
        self.tier()
            .is_some_and(|tier| tier.flash.holds_durably(space, id))
    }

    /// Returns the write id of each block, even while the disk is unresponsive.
    #[must_use]
    pub fn written_by(&self, space: u32, ids: &[BlockId], now: Millis) -> Vec<Option<u32>> {
        let mut in_memory = Vec::new();
        self.memory().stat(space, ids, now, &mut in_memory);
        let in_memory = in_memory.into_iter();
        let in_memory = in_memory.map(|stat| stat.map(|stat| stat.write_id));
        let Some(tier) = self.tier() else {
            return in_memory.collect();
        };
        let on_flash = tier.flash.written_by(space, ids);
        let both = in_memory.zip(on_flash);
        both.map(|(in_memory, on_flash)| in_memory.or(on_flash))
            .collect()
    }

    /// Returns the callers' deletes that were recovered from tombstones, oldest first. A second
    /// call returns none.
    #[must_use]
    pub fn take_deletions(&self) -> Vec<Deletion> {
        self.tier()
            .map_or_else(Vec::new, |tier| tier.flash.take_deletions())
    }
}
