//! Byte budgets of connections and tenants, and charges that are refunded when dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_wire::limits::BLOCK_CHARGE_BYTES_MIN;

/// Returns the budget charge for a block in flight. The minimum covers its slot and bookkeeping.
pub(crate) fn charge_of(block_bytes: u64) -> u64 {
    block_bytes.max(BLOCK_CHARGE_BYTES_MIN)
}

/// A bound on bytes that several holders share.
#[derive(Debug)]
pub(crate) struct Budget {
    limit_bytes: u64,
    used_bytes: AtomicU64,
}

impl Budget {
    pub(crate) fn new(limit_bytes: u64) -> Arc<Self> {
        Arc::new(Self {
            limit_bytes,
            used_bytes: AtomicU64::new(0),
        })
    }

    pub(crate) fn limit_bytes(&self) -> u64 {
        self.limit_bytes
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn has_capacity(&self, bytes: u64) -> bool {
        self.used_bytes() + bytes <= self.limit_bytes
    }

    /// Takes as many of `count` units as there is room for; returns how many.
    fn take(&self, unit_bytes: u64, count: u64) -> u64 {
        let mut used = self.used_bytes.load(Ordering::Relaxed);
        loop {
            let available = self.limit_bytes.saturating_sub(used) / unit_bytes.max(1);
            let taken = count.min(available);
            let next = used + taken * unit_bytes;
            match self.used_bytes.compare_exchange_weak(
                used,
                next,
                Ordering::Relaxed,
                Ordering::Relaxed,
            ) {
                Ok(_) => return taken,
                Err(now) => used = now,
            }
        }
    }

    fn give_back(&self, bytes: u64) {
        self.used_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// Bytes taken from a connection's budget and its tenant's. Dropping the charge refunds them.
#[derive(Debug)]
pub(crate) struct Charge {
    connection: Arc<Budget>,
    tenant: Arc<Budget>,
    bytes: u64,
}

impl Charge {
    pub(crate) fn none(connection: &Arc<Budget>, tenant: &Arc<Budget>) -> Self {
        Self {
            connection: Arc::clone(connection),
            tenant: Arc::clone(tenant),
            bytes: 0,
        }
    }

    /// Takes as many of `count` units as both budgets have room for; returns how many.
    pub(crate) fn take(&mut self, unit_bytes: u64, count: usize) -> usize {
        let first = self.connection.take(unit_bytes, count as u64);
        let second = self.tenant.take(unit_bytes, first);
        self.connection.give_back((first - second) * unit_bytes);
        self.bytes += second * unit_bytes;
        second as usize
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Splits `bytes` off this charge into a new one.
    pub(crate) fn split(&mut self, bytes: u64) -> Self {
        debug_assert!(bytes <= self.bytes, "hands over more than it took");
        self.bytes -= bytes;
        Self {
            connection: Arc::clone(&self.connection),
            tenant: Arc::clone(&self.tenant),
            bytes,
        }
    }

    /// Moves the whole charge to other budgets. If they have no room, it stays where it is.
    pub(crate) fn moved_to(self, connection: &Arc<Budget>, tenant: &Arc<Budget>) -> Self {
        let mut moved = Self::none(connection, tenant);
        match moved.take(self.bytes, 1) {
            0 => self,
            _ => moved,
        }
    }

    /// Refunds `bytes` of the charge now.
    pub(crate) fn give_back(&mut self, bytes: u64) {
        debug_assert!(bytes <= self.bytes, "gives back more than it took");
        self.connection.give_back(bytes);
        self.tenant.give_back(bytes);
        self.bytes -= bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.give_back(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_charge_is_bounded_by_both_budgets_and_returns_on_drop() {
        let (connection, tenant) = (Budget::new(100), Budget::new(45));
        let mut first = Charge::none(&connection, &tenant);
        assert_eq!(first.take(10, 3), 3);
        let mut second = Charge::none(&connection, &tenant);
        assert_eq!(second.take(10, 3), 1);
        assert_eq!((connection.used_bytes(), tenant.used_bytes()), (40, 40));
        first.give_back(20);
        drop(second);
        assert_eq!((connection.used_bytes(), tenant.used_bytes()), (10, 10));
        drop(first);
        assert_eq!((connection.used_bytes(), tenant.used_bytes()), (0, 0));
    }

    #[test]
    fn a_charge_moves_where_there_is_room_for_all_of_it() {
        let (reads, pins, tenant) = (Budget::new(60), Budget::new(50), Budget::new(200));
        let take = || {
            let mut charge = Charge::none(&reads, &tenant);
            assert_eq!(charge.take(30, 1), 1);
            charge.moved_to(&pins, &tenant)
        };
        let first = take();
        assert_eq!((reads.used_bytes(), pins.used_bytes()), (0, 30));
        let second = take();
        assert_eq!((reads.used_bytes(), pins.used_bytes()), (30, 30));
        drop((first, second));
        assert_eq!((reads.used_bytes(), pins.used_bytes()), (0, 0));
        assert_eq!(tenant.used_bytes(), 0);
    }
}
