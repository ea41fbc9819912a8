//! The limit on authenticated connections, with a share for each tenant and a reserve for peer
//! nodes.

use std::sync::Arc;

use crate::admission::budget::{Budget, Charge};
use crate::admission::caller::Caller;

/// One in this many connection slots is reserved for peer nodes, so that clients cannot starve
/// rebalancing and rebuilds.
const KEPT_PART: u32 = 8;
/// The minimum number of reserved slots, unless that is more than a quarter of all slots.
const KEPT_MIN: u32 = 4;
const KEPT_MAX: u32 = 1024;
/// A tenant must leave one in this many of the common slots to other tenants.
const LEFT_PART: u64 = 16;

/// The node's slots for authenticated connections.
#[derive(Debug)]
pub(crate) struct ConnectionSlots {
    /// The slots that any caller may take.
    common: Arc<Budget>,
    /// The slots that are reserved for peer nodes.
    kept: Arc<Budget>,
}

impl ConnectionSlots {
    pub(crate) fn new(connections_max: u32) -> Self {
        let wanted = (connections_max / KEPT_PART).clamp(KEPT_MIN, KEPT_MAX);
        let kept = wanted.min(connections_max / 4);
        Self {
            common: Budget::new((connections_max - kept).into()),
            kept: Budget::new(kept.into()),
        }
    }

    /// Returns a new budget for one tenant, or for all other nodes together.
    pub(crate) fn share(&self) -> Arc<Budget> {
        Budget::new(self.tenant_max())
    }

    fn tenant_max(&self) -> u64 {
        let common = self.common.limit_bytes();
        (common - common.div_ceil(LEFT_PART)).max(1)
    }

    /// Takes a slot for a connection and counts it against the caller's `share`. Returns `None` if
    /// no slot is free for this caller. Dropping the charge frees the slot.
    pub(crate) fn take(&self, caller: Caller, share: &Arc<Budget>) -> Option<Charge> {
        let take = |connection_slots: &Arc<Budget>| {
            // Charge the share first, so that a caller over its share never holds a slot.
            let mut connection_slot = Charge::none(share, connection_slots);
            (connection_slot.take(1, 1) == 1).then_some(connection_slot)
        };
        match caller {
            Caller::Tenant(_) => take(&self.common),
            Caller::Node(_) => take(&self.kept).or_else(|| take(&self.common)),
        }
    }

    /// Returns whether all slots are taken, including the reserved ones.
    pub(crate) fn are_taken(&self) -> bool {
        !self.common.has_capacity(1) && !self.kept.has_capacity(1)
    }

    pub(crate) fn refusal(&self) -> String {
        let limit = self.common.limit_bytes() + self.kept.limit_bytes();
        let tenant_max = self.tenant_max();
        format!(
            "no connection slot is free: the node accepts {limit} (serving.connections_max), at \
             most {tenant_max} of them from one tenant, and keeps some for other nodes"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_leaves_slots_to_others_and_all_tenants_leave_some_to_nodes() {
        for connections_max in [4, 5, 8, 16, 33, 1024, 65_536] {
            let connection_slots = ConnectionSlots::new(connections_max);
            let take_all = |caller| {
                let share = connection_slots.share();
                let taken = std::iter::from_fn(|| connection_slots.take(caller, &share));
                taken.collect::<Vec<_>>()
            };
            let first = take_all(Caller::Tenant(1));
            let percent = 100 * first.len() / connections_max as usize;
            assert!(percent >= if connections_max < 1024 { 50 } else { 82 });
            let second = take_all(Caller::Tenant(2));
            assert!(!second.is_empty() && !connection_slots.are_taken());
            let nodes = take_all(Caller::Node(1));
            let all = first.len() + second.len() + nodes.len();
            assert_eq!(all, connections_max as usize);
            assert!(!nodes.is_empty() && connection_slots.are_taken());
            let tenant_max = first.len();
            drop((first, second, nodes));
            // Peer nodes may take common slots in addition to the reserved ones.
            assert_eq!(take_all(Caller::Node(1)).len(), tenant_max);
        }
    }
}
