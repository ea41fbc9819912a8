//! What this node tells others about the reliability of its records.

use holdfast_wire::{NodeTrust, Stamp, SyncState};
use parking_lot::Mutex;

use crate::Node;
use crate::server::shared::Shared;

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

impl Shared {
    pub(crate) fn trust(&self) -> NodeTrust {
        let state = self.trust.0.lock();
        NodeTrust {
            sync: state.sync,
            has_lease: self.clock.monotonic_ms() < state.lease_until_ms && !self.is_stopping(),
        }
    }

    /// Whether a write with this stamp is accepted while the node's map has this `epoch`.
    pub(crate) fn takes_stamp(&self, stamp: Stamp, epoch: u64) -> bool {
        u64::from(stamp.epoch) == epoch && epoch >= self.trust.0.lock().first_epoch
    }
}

impl Node {
    /// Sets the sync state of this node's records, and the node lease: the milliseconds for which
    /// the cluster cannot mark this node down.
    pub fn set_trust(&self, sync: SyncState, lease_ms: u64) {
        let mut state = self.shared.trust.0.lock();
        state.sync = sync;
        state.lease_until_ms = self.shared.clock.monotonic_ms().saturating_add(lease_ms);
    }

    /// Refuses durable writes under maps older than the one that this process joined with. This
    /// upholds the promises of an earlier process, which were only kept in memory.
    ///
    /// Below feature level 7, the epoch can stay the same when a node joins. The old promises then
    /// hold only because stamps are based on the clock, and stamps up to the current time are
    /// refused.
    pub fn set_first_epoch(&self, epoch: u64) {
        self.shared.promises.raise_floor(Stamp::now(epoch));
        self.shared.trust.0.lock().first_epoch = epoch;
    }
}
