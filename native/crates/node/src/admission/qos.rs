//! The quality-of-service state that all reactors of a node share.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use holdfast_qos::{Flow, TokenBucket};
use parking_lot::Mutex;

use super::tenant_qos::TenantQos;
use crate::TenantTraffic;

/// The burst size of the link's token buckets, as time at the full rate. It is large enough that a
/// reactor that wakes late loses no bandwidth. A larger burst would queue in the NIC, and delay
/// small responses.
const LINK_BURST_US: u64 = 4000;

/// How a node schedules its work.
#[derive(Debug, Clone, Copy)]
pub struct QosSettings {
    /// The network's bandwidth in each direction, in bytes per second; 0 if it is no bottleneck.
    pub network_bytes_per_s: u64,
    /// The weight of rebalancing and repair: other nodes' reads, and this node's durable writes.
    pub repair_weight: u32,
    /// The byte limit of one turn while another tenant is making small requests.
    pub short_turn_bytes: usize,
    /// The most scheduling credit that a tenant can accumulate while it is idle, in bytes.
    pub credit_bytes: u64,
    /// A request is refused as busy if it would wait longer than this percentage of its timeout.
    pub wait_percent_max: u8,
}

impl Default for QosSettings {
    fn default() -> Self {
        Self {
            network_bytes_per_s: 0,
            repair_weight: 1,
            short_turn_bytes: 128 << 10,
            credit_bytes: 32 << 20,
            wait_percent_max: 70,
        }
    }
}

/// The network's capacity in each direction.
pub(crate) struct Link {
    pub(crate) send: TokenBucket,
    pub(crate) receive: TokenBucket,
}

/// The settings, the link, and each tenant's weight, limits and traffic.
pub(crate) struct Qos {
    pub(crate) settings: Mutex<QosSettings>,
    pub(crate) link: Mutex<Link>,
    tenants: Mutex<HashMap<u32, Arc<TenantQos>>>,
}

impl Default for Qos {
    fn default() -> Self {
        Self {
            settings: Mutex::default(),
            link: Mutex::new(Link {
                send: TokenBucket::new(LINK_BURST_US),
                receive: TokenBucket::new(LINK_BURST_US),
            }),
            tenants: Mutex::default(),
        }
    }
}

impl Qos {
    /// Returns a tenant's state. Number 0 stands for the other nodes.
    pub(crate) fn tenant(&self, tenant: u32) -> Arc<TenantQos> {
        let mut tenants = self.tenants.lock();
        let new = || Arc::new(TenantQos::new(tenant));
        Arc::clone(tenants.entry(tenant).or_insert_with(new))
    }

    pub(crate) fn forget(&self, tenant: u32) {
        self.tenants.lock().remove(&tenant);
    }

    pub(crate) fn tenants(&self) -> Vec<Arc<TenantQos>> {
        self.tenants.lock().values().cloned().collect()
    }

    pub(crate) fn traffic(&self) -> BTreeMap<u32, TenantTraffic> {
        let tenants = self.tenants.lock();
        let tenants = tenants.iter().filter(|it| *it.0 != Flow::REPAIR.id);
        tenants.map(|it| (*it.0, it.1.counters.read())).collect()
    }
}
