use std::mem;

use crate::layout::Entry;
use crate::types::{DELETIONS_MAX, Deletion};

/// The most recent deletes from before the restart, recovered from tombstones.
#[derive(Debug, Default)]
pub(crate) struct Deletions {
    /// Each delete with its time in Unix seconds.
    found: Vec<(u32, Deletion)>,
}

impl Deletions {
    /// Adds a tombstone's delete, if the tombstone names a write id.
    pub(crate) fn add(&mut self, tombstone: &Entry) {
        if tombstone.write_id == 0 {
            return;
        }
        let deletion = Deletion {
            space: tombstone.space,
            id: tombstone.id,
            write_id: tombstone.write_id,
        };
        self.found.push((tombstone.birth_s, deletion));
        if self.found.len() >= 2 * DELETIONS_MAX {
            self.arrange();
        }
    }

    /// Removes and returns the deletes, oldest first.
    pub(crate) fn take(&mut self) -> Vec<Deletion> {
        self.arrange();
        let found = mem::take(&mut self.found).into_iter();
        found.map(|(_, deletion)| deletion).collect()
    }

    /// Sorts the deletes by time, because reclaim reorders tombstones, and keeps the newest.
    fn arrange(&mut self) {
        self.found.sort_by_key(|(deleted_s, _)| *deleted_s);
        let excess = self.found.len().saturating_sub(DELETIONS_MAX);
        self.found.drain(..excess);
    }
}
