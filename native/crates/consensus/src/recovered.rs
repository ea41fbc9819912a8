//! What a log holds after a restart.

use raft::eraftpb::SnapshotMetadata;

use crate::{Configuration, CoreError, EntryRecord, HardStateRecord};

/// The index that a new cluster starts from. It is not 0, so that a member that joins with an empty
/// log always needs a snapshot, from which it learns the group's membership.
pub const BOOTSTRAP_INDEX: u64 = 1;

/// Term that a new cluster starts from.
pub const BOOTSTRAP_TERM: u64 = 1;

/// Where a log begins: everything up to `index` is compacted away.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Compaction {
    /// The index of the last entry that was compacted away.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
    /// Configuration in force at `index`.
    pub configuration: Configuration,
}

impl Compaction {
    pub(crate) fn from_metadata(metadata: &SnapshotMetadata) -> Self {
        Self {
            index: metadata.index,
            term: metadata.term,
            configuration: Configuration::from_conf_state(metadata.get_conf_state()),
        }
    }
}

/// What a log holds; input of [`crate::Core::new`].
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Recovered {
    /// The persisted term, vote and commit index.
    pub hard_state: HardStateRecord,
    /// Where the log begins.
    pub start: Compaction,
    /// The entries, which are contiguous from `start.index + 1`.
    pub entries: Vec<EntryRecord>,
}

impl Recovered {
    /// The first state of a new cluster; the same on every founding member.
    #[must_use]
    pub fn bootstrap(voters: &[u64]) -> Self {
        Self {
            hard_state: HardStateRecord::new(BOOTSTRAP_TERM, 0, BOOTSTRAP_INDEX),
            start: Compaction {
                index: BOOTSTRAP_INDEX,
                term: BOOTSTRAP_TERM,
                configuration: Configuration::new(voters, &[]),
            },
            entries: Vec::new(),
        }
    }

    /// Index of the last entry, or of the compaction point without entries.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.entries
            .last()
            .map_or(self.start.index, |entry| entry.0.index)
    }

    /// Whether the member has neither bootstrapped a cluster nor joined one.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.start.index == 0 && self.entries.is_empty() && self.hard_state.term() == 0
    }

    /// Checks that the hard state, the start and the entries are consistent.
    ///
    /// # Errors
    /// [`CoreError::InconsistentState`] describes the contradiction.
    pub fn validate(&self) -> Result<(), CoreError> {
        let refuse = |reason: String| Err(CoreError::InconsistentState { reason });
        let mut last = (self.start.index, self.start.term);
        for entry in &self.entries {
            if entry.0.index != last.0 + 1 || entry.0.term < last.1 {
                return refuse(format!(
                    "entry (index {}, term {}) follows (index {}, term {})",
                    entry.0.index, entry.0.term, last.0, last.1
                ));
            }
            last = (entry.0.index, entry.0.term);
        }
        if self.hard_state.commit() > last.0 {
            return refuse(format!(
                "commit index {} is beyond the last entry {}: synced entries are missing",
                self.hard_state.commit(),
                last.0
            ));
        }
        if self.hard_state.term() < last.1 {
            return refuse(format!(
                "term {} is behind the last entry's term {}",
                self.hard_state.term(),
                last.1
            ));
        }
        Ok(())
    }
}
