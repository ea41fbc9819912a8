//! Counts the requests that were denied access, until the audit log collects the counts.

use std::collections::BTreeMap;
use std::net::IpAddr;

use parking_lot::Mutex;

/// The maximum number of distinct denials per tenant. Further ones are counted without details.
const DETAILED_PER_TENANT_MAX: usize = 16;
const DETAILED_MAX: usize = 128;
/// The limit on entries. With the two overflow counters of tenant 0, they fill one report of 256.
const ENTRIES_MAX: usize = 254;

/// The key by which denials are counted. The strings are empty in an overflow counter.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Denial {
    /// The tenant of the connection; 0 before the handshake, and for another node.
    pub tenant: u32,
    /// Whether the caller had a valid ticket that lacked the permission.
    pub is_authenticated: bool,
    /// The caller's address; none on the Unix socket.
    pub address: Option<IpAddr>,
    /// The kind of the request.
    pub request: String,
    /// The error message that was sent to the caller.
    pub reason: String,
}

/// Denials since they were last taken, with how often each occurred.
#[derive(Default)]
pub(crate) struct Denials(Mutex<BTreeMap<Denial, u64>>);

impl Denials {
    pub(crate) fn take(&self) -> Vec<(Denial, u64)> {
        let counts = std::mem::take(&mut *self.0.lock());
        counts.into_iter().collect()
    }

    pub(crate) fn add(&self, mut denial: Denial) {
        let mut counts = self.0.lock();
        if !counts.contains_key(&denial) {
            let of_tenant = counts.keys().filter(|it| it.tenant == denial.tenant);
            if of_tenant.count() >= DETAILED_PER_TENANT_MAX || counts.len() >= DETAILED_MAX {
                denial = Denial {
                    tenant: denial.tenant,
                    is_authenticated: denial.is_authenticated,
                    ..Denial::default()
                };
            }
        }
        if counts.len() >= ENTRIES_MAX && !counts.contains_key(&denial) {
            denial.tenant = 0;
        }
        *counts.entry(denial).or_default() += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_bounded_and_loses_no_count() {
        let denials = Denials::default();
        for number in 0..40_000_u32 {
            denials.add(Denial {
                tenant: number / 100,
                is_authenticated: number % 2 == 0,
                reason: number.to_string(),
                ..Denial::default()
            });
        }
        let counts = denials.0.lock();
        assert!(counts.len() <= 256);
        assert_eq!(counts.values().sum::<u64>(), 40_000);
    }
}
