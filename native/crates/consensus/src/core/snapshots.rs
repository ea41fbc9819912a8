//! Raft snapshots, and compaction of the in-memory log behind them.

use raft::SnapshotStatus;
use raft::eraftpb::Snapshot;

use super::Core;
use crate::{Compaction, CoreError};

/// The size limit of a snapshot descriptor. The descriptor only says where to fetch the copy of the
/// state machine, which the host transfers on a stream of its own.
pub const SNAPSHOT_DESCRIPTOR_BYTES_MAX: usize = 64 << 10;

impl Core {
    /// Reports whether a snapshot reached a member. Raft sends that member nothing else until this
    /// call, or until the member acknowledges the snapshot.
    ///
    /// # Errors
    /// Returns [`CoreError::OutOfOrder`] or [`CoreError::Stopped`].
    pub fn report_snapshot(&mut self, member_id: u64, arrived: bool) -> Result<(), CoreError> {
        let status = if arrived {
            SnapshotStatus::Finish
        } else {
            SnapshotStatus::Failure
        };
        self.input(|core| {
            core.node.report_snapshot(member_id, status);
            Ok(())
        })
    }

    /// Offers a snapshot of the state machine at `index`, in place of any earlier one. `index` must
    /// lie between the compaction point and the applied index. `data` says where to fetch the copy.
    ///
    /// # Errors
    /// Returns [`CoreError::OutOfOrder`] for any other index, [`CoreError::EntryTooLarge`] if
    /// `data` exceeds [`SNAPSHOT_DESCRIPTOR_BYTES_MAX`], or [`CoreError::Stopped`].
    pub fn provide_snapshot(&mut self, index: u64, data: Vec<u8>) -> Result<(), CoreError> {
        if data.len() > SNAPSHOT_DESCRIPTOR_BYTES_MAX {
            return Err(CoreError::EntryTooLarge {
                bytes: data.len(),
                bytes_max: SNAPSHOT_DESCRIPTOR_BYTES_MAX,
            });
        }
        self.input(|core| {
            let start_index = core.node.store().start_index();
            let term = core.node.store().term_of(index);
            let Some(term) = term.filter(|_| index > 0 && index <= core.applied()) else {
                return Err(CoreError::OutOfOrder {
                    reason: format!(
                        "a snapshot at {index} was offered, possible is {start_index} to {}",
                        core.applied()
                    ),
                });
            };
            let configuration = core.node.store().configuration_at(index);
            let mut snapshot = Snapshot::default();
            snapshot.set_data(data.into());
            let metadata = snapshot.mut_metadata();
            metadata.index = index;
            metadata.term = term;
            metadata.set_conf_state(configuration.to_conf_state());
            core.node.mut_store().provide(snapshot);
            Ok(())
        })
    }

    /// Discards the entries up to and including `index`. The state machine must be synced up to
    /// that index. Members that still need the entries get a snapshot. Repeating a compaction
    /// changes nothing.
    ///
    /// # Errors
    /// Returns [`CoreError::OutOfOrder`] if `index` has not been applied, or
    /// [`CoreError::Stopped`].
    pub fn compact(&mut self, index: u64) -> Result<Compaction, CoreError> {
        self.input(|core| {
            if index > core.applied() {
                return Err(CoreError::OutOfOrder {
                    reason: format!(
                        "compaction up to {index}, applied is only {}",
                        core.applied()
                    ),
                });
            }
            let store = core.node.mut_store();
            let index = index.max(store.start_index());
            Ok(store.compact(index))
        })
    }
}
