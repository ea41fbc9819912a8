//! Storage for a member's Raft log: the [`DurableLog`] trait, on disk and in memory.

mod encryption;
mod engine_log;
mod memory_log;
mod region;

pub use engine_log::{EngineLog, EngineLogConfig};
pub use memory_log::MemoryLog;

use crate::{Compaction, Effects, EntryRecord, HardStateRecord, LogError, Recovered};

/// One member's Raft log. Once a synced write has returned, it survives a crash.
pub trait DurableLog {
    /// What the log holds now.
    ///
    /// # Errors
    /// [`LogError::Corrupt`], [`LogError::Closed`], [`LogError::Io`].
    fn recovered(&self) -> Result<Recovered, LogError>;

    /// Writes the hard state and entries in one batch, with at most one sync. If `start` is given,
    /// the log is first emptied and restarts there. The entries must continue the log without a
    /// gap. One whose index is already in the log replaces that entry and all after it.
    ///
    /// # Errors
    /// [`LogError::Misuse`] for entries that do not continue the log; [`LogError::Io`] (no part of
    /// the batch is stored), [`LogError::SyncFailed`], [`LogError::Closed`].
    fn write(
        &self,
        start: Option<&Compaction>,
        hard_state: Option<&HardStateRecord>,
        entries: &[EntryRecord],
        sync: bool,
    ) -> Result<(), LogError>;

    /// Permanently drops the entries up to and including the compaction's index, and syncs.
    ///
    /// # Errors
    /// [`LogError::Misuse`] beyond the last entry; [`LogError::Io`], [`LogError::Closed`].
    fn compact_to(&self, compaction: &Compaction) -> Result<(), LogError>;

    /// Syncs and closes; closing twice is fine.
    ///
    /// # Errors
    /// [`LogError::SyncFailed`].
    fn close(&self) -> Result<(), LogError>;

    /// Returns the index of the last entry, or of the compaction point if there are no entries.
    ///
    /// # Errors
    /// [`LogError::Closed`].
    fn last_index(&self) -> Result<u64, LogError>;

    /// Returns the number of syncs since the log was opened.
    fn sync_count(&self) -> u64;

    /// Bytes taken on disk (or in memory).
    ///
    /// # Errors
    /// [`LogError::Io`].
    fn bytes_on_disk(&self) -> Result<u64, LogError>;

    /// Writes what one [`Effects`] asks to persist.
    ///
    /// # Errors
    /// As [`Self::write`].
    fn persist(&self, effects: &Effects) -> Result<(), LogError> {
        let start = effects.snapshot.as_ref().map(|snapshot| &snapshot.start);
        self.write(
            start,
            effects.hard_state.as_ref(),
            &effects.entries,
            effects.must_sync,
        )
    }

    /// Empties the log, restarts it at a snapshot's position, and syncs. The term and the commit
    /// index are raised to at least those of the snapshot.
    ///
    /// A host calls this at start-up if it crashed after installing a snapshot in the state
    /// machine, but before recording it in the log.
    ///
    /// # Errors
    /// As [`Self::write`].
    fn install_snapshot(&self, start: &Compaction) -> Result<(), LogError> {
        let known = self.recovered()?.hard_state;
        // A vote is valid for one term only, so it is cleared if the snapshot raises the term.
        let vote = if known.term() < start.term {
            0
        } else {
            known.vote()
        };
        let lifted = HardStateRecord::new(
            known.term().max(start.term),
            vote,
            known.commit().max(start.index),
        );
        self.write(Some(start), Some(&lifted), &[], true)
    }

    /// Writes the first state of a new cluster, synced.
    ///
    /// # Errors
    /// [`LogError::Misuse`] unless the log is empty; otherwise as [`Self::write`].
    fn bootstrap(&self, voters: &[u64]) -> Result<(), LogError>;
}
