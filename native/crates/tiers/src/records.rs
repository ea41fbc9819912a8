//! The records of durable spaces. Flash has them all; memory only caches their blocks.

use holdfast_engine::{BlockId, Millis};
use holdfast_flash::{AppendRefused, DeleteDone, RecordChange};
use holdfast_wire::{ListedRecord, Record, RecordKey, RecordsRequest, Stamp};

use crate::{NotDurable, TieredStore};

impl TieredStore {
    /// The record of each id.
    ///
    /// # Errors
    /// There is no flash, or it cannot be read now.
    pub fn records(&self, space: u32, ids: &[BlockId]) -> Result<Vec<Record>, NotDurable> {
        let tier = self.tier().ok_or(NotDurable::NoFlash)?;
        Ok(tier
            .flash
            .records(space, ids)
            .ok_or(AppendRefused::Unresponsive)?)
    }

    /// One page of records, and the key at which the next page begins.
    ///
    /// # Errors
    /// The flash cannot be read now.
    pub fn list_records(
        &self,
        request: &RecordsRequest,
        now: Millis,
    ) -> Result<(Vec<ListedRecord>, Option<RecordKey>), NotDurable> {
        let Some(tier) = self.tier() else {
            return Ok((Vec::new(), None));
        };
        let page = tier.flash.list_records(request, tier.time(now));
        Ok(page.ok_or(AppendRefused::Unresponsive)?)
    }

    /// Calls [`holdfast_flash::FlashStore::change_records`], and drops the deleted blocks from
    /// memory too.
    pub fn change_records(
        &self,
        space: u32,
        changes: &[RecordChange],
        now: Millis,
        done: DeleteDone,
    ) -> Vec<bool> {
        let Some(tier) = self.tier() else {
            done(Ok(()));
            return vec![false; changes.len()];
        };
        let _order = tier.order.lock();
        // Update flash first. A concurrent read checks flash before it commits its block to memory,
        // so it cannot bring a deleted block back.
        let applied = (tier.flash).change_records(space, changes, tier.time(now), done);
        let gone = changes.iter().zip(&applied);
        let gone = gone.filter(|(change, applied)| **applied && change.to.content.is_none());
        let ids: Vec<BlockId> = gone.map(|(change, _)| change.id).collect();
        (self.memory()).delete(space, &ids, &mut vec![false; ids.len()]);
        applied
    }

    /// Forgets tombstones that still have the given stamps.
    pub fn collect_tombstones(&self, tombstones: &[(RecordKey, Stamp)]) {
        if let Some(tier) = self.tier() {
            tier.flash.collect_tombstones(tombstones);
        }
    }

    /// The durable blocks that flash dropped since the last call because they could not be read.
    #[must_use]
    pub fn take_damaged(&self) -> Vec<RecordKey> {
        self.tier()
            .map_or_else(Vec::new, |tier| tier.flash.take_damaged())
    }
}
