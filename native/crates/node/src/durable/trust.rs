//! What this node tells others about the reliability of its records.

use holdfast_wire::{NodeTrust, Stamp, SyncState};
use parking_lot::Mutex;

use crate::Clock;

/// The sync state and node lease, as set by the daemon. Without a daemon, they are always valid.
pub(crate) struct Trust(Mutex<State>);

struct State {
    sync: SyncState,
    /// When the node lease expires, in monotonic milliseconds.
    lease_until_ms: u64,
    /// An earlier process of this node may have made promises in epochs below this one.
    first_epoch: u64,
}

impl Default for Trust {
    fn default() -> Self {
        Self(Mutex::new(State {
            sync: SyncState::Current,
            lease_until_ms: u64::MAX,
            first_epoch: 0,
        }))
    }
}

impl Trust {
    pub(crate) fn set(&self, sync: SyncState, lease_until_ms: u64) {
        let mut state = self.0.lock();
        (state.sync, state.lease_until_ms) = (sync, lease_until_ms);
    }

    pub(crate) fn set_first_epoch(&self, epoch: u64) {
        self.0.lock().first_epoch = epoch;
    }

    pub(crate) fn report(&self, clock: &Clock, is_stopping: bool) -> NodeTrust {
        let state = self.0.lock();
        NodeTrust {
            sync: state.sync,
            has_lease: clock.monotonic_ms() < state.lease_until_ms && !is_stopping,
        }
    }

    /// Whether a write with this stamp is accepted while the node's map has this `epoch`.
    pub(crate) fn takes_stamp(&self, stamp: Stamp, epoch: u64) -> bool {
        u64::from(stamp.epoch) == epoch && epoch >= self.0.lock().first_epoch
    }
}
