//! The tickets that are refused before they expire: those of revoked keys and suspended tenants.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

use foldhash::HashSet;
use holdfast_wire::{AnswerStatus, Ticket, TicketKind};
use parking_lot::RwLock;

use crate::admission::caller::Denied;

/// The key for which a ticket was issued.
pub(crate) struct Holder {
    tenant: u32,
    /// It is 0 in the cluster's own tickets, which are never refused.
    pub(crate) id: u64,
    /// The last version of the revocations in which this holder was found to be valid.
    valid_in: Cell<u64>,
}

impl Holder {
    pub(crate) fn of(ticket: &Ticket) -> Self {
        Self {
            tenant: ticket.tenant,
            id: match ticket.kind {
                TicketKind::Node => 0,
                TicketKind::Tenant | TicketKind::Space => ticket.node,
            },
            valid_in: Cell::new(0),
        }
    }
}

#[derive(Default)]
struct Lists {
    holders: HashSet<u64>,
    tenants: HashSet<u32>,
}

/// The revoked holders and the suspended tenants. Version 0 has none.
#[derive(Default)]
pub(crate) struct Revocations {
    version: AtomicU64,
    lists: RwLock<Lists>,
}

impl Revocations {
    /// Checks that a holder may be served. This takes no lock unless the lists have changed.
    pub(crate) fn check(&self, holder: &Holder) -> Result<(), Denied> {
        let version = self.version.load(Ordering::Acquire);
        if holder.valid_in.get() == version || holder.id == 0 {
            return Ok(());
        }
        let lists = self.lists.read();
        if lists.holders.contains(&holder.id) {
            let text = "the key for which the ticket was issued has been revoked";
            return Err(Denied::new(AnswerStatus::Unauthenticated, text));
        }
        if lists.tenants.contains(&holder.tenant) {
            let text = "the tenant is suspended";
            return Err(Denied::new(AnswerStatus::PermissionDenied, text));
        }
        holder.valid_in.set(version);
        Ok(())
    }

    pub(crate) fn set(&self, holders: &[u64], tenants: &[u32]) {
        let lists = Lists {
            holders: holders.iter().copied().collect(),
            tenants: tenants.iter().copied().collect(),
        };
        *self.lists.write() = lists;
        self.version.fetch_add(1, Ordering::Release);
    }
}
