//! The calls of a [`FlashStore`] that read and change the records of durable spaces.

use holdfast_engine::{BlockId, Millis};
use holdfast_wire::{ListedRecord, Record, RecordKey, RecordsRequest, Stamp};

use crate::FlashStore;
use crate::types::{DeleteDone, RecordChange};

impl FlashStore {
    /// Returns the record of each id. Returns `None` while the disk cannot be read, because
    /// reporting the blocks as absent would be wrong.
    #[must_use]
    pub fn records(&self, space: u32, ids: &[BlockId]) -> Option<Vec<Record>> {
        let state = self.shared().state.lock();
        let record = |id| state.records.get(&RecordKey::new(space, id));
        state
            .is_readable()
            .then(|| ids.iter().map(record).collect())
    }

    /// One page of records and the key at which the next page begins; `None` while the disk cannot
    /// be read.
    #[must_use]
    pub fn list_records(
        &self,
        request: &RecordsRequest,
        now: Millis,
    ) -> Option<(Vec<ListedRecord>, Option<RecordKey>)> {
        let mut state = self.shared().state.lock();
        state.note(now);
        state.is_readable().then(|| state.list_records(request))
    }

    /// Applies changes to the in-memory records, and returns whether each was applied. A change is
    /// refused if the record is not the expected one, the key is being written, there are too many
    /// tombstones, or the store no longer writes.
    ///
    /// `done` is called when the applied changes are synced, or at once if there are none.
    pub fn change_records(
        &self,
        space: u32,
        changes: &[RecordChange],
        now: Millis,
        done: DeleteDone,
    ) -> Vec<bool> {
        let mut done = Some(done);
        let mut state = self.shared().state.lock();
        state.note(now);
        let applied = state.change_records(space, changes, &mut done);
        drop(state);
        self.wake();
        if let Some(done) = done {
            done(Ok(()));
        }
        applied
    }

    /// Forgets tombstones that still have the given stamps. A restart may bring them back.
    pub fn collect_tombstones(&self, tombstones: &[(RecordKey, Stamp)]) {
        self.shared().state.lock().records.collect(tombstones);
    }

    /// The durable blocks that were dropped since the last call because they could not be read.
    #[must_use]
    pub fn take_damaged(&self) -> Vec<RecordKey> {
        self.shared().state.lock().records.take_damaged()
    }
}
