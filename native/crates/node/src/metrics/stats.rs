//! A snapshot of a node's counters and gauges, summed over its reactors.

use std::collections::BTreeMap;

use holdfast_engine::EngineStats;
use holdfast_tiers::TierStats;
use holdfast_wire::Kind;

use crate::metrics::counters::{BUCKETS, Counters};
use crate::metrics::traffic::TenantTraffic;
use crate::{SpaceTraffic, TenantReuse};

/// Buckets of a latency histogram: bucket i counts times from 2^i to 2^(i+1) microseconds.
pub const LATENCY_BUCKETS: usize = BUCKETS;

/// Requests that are counted and timed, and their names.
const REQUESTS: [(Kind, &str); 19] = [
    (Kind::Hello, "hello"),
    (Kind::Bind, "bind"),
    (Kind::Exists, "exists"),
    (Kind::Get, "get"),
    (Kind::GetOffered, "get_offered"),
    (Kind::Put, "put"),
    (Kind::PutOffered, "put_offered"),
    (Kind::Delete, "delete"),
    (Kind::Pin, "pin"),
    (Kind::Stat, "stat"),
    (Kind::Report, "report"),
    (Kind::List, "list"),
    (Kind::Offer, "offer"),
    (Kind::Withdraw, "withdraw"),
    (Kind::Ping, "ping"),
    (Kind::Connect, "connect"),
    (Kind::Probe, "probe"),
    (Kind::Confirm, "confirm"),
    (Kind::ListRecords, "list_records"),
];

/// A node's counters since it started, and its current gauges.
#[derive(Debug, Clone, Default)]
pub struct NodeStats {
    /// The statistics of the in-memory store.
    pub engine: EngineStats,
    /// The statistics of the flash tier, if the node has one.
    pub flash: Option<TierStats>,
    /// Counters by name; they only grow.
    pub counters: BTreeMap<&'static str, u64>,
    /// Requests by name.
    pub requests: BTreeMap<&'static str, u64>,
    /// A latency histogram for each request kind, from arrival until the response is sent.
    pub latency: BTreeMap<&'static str, [u64; LATENCY_BUCKETS]>,
    /// The traffic of each tenant, by tenant number.
    pub tenant_traffic: BTreeMap<u32, TenantTraffic>,
    /// Each tenant's reuse distances in its cache spaces.
    pub tenant_reuse: BTreeMap<u32, TenantReuse>,
    /// What was read and stored in each cache space.
    pub space_traffic: BTreeMap<u32, SpaceTraffic>,
    /// The number of open connections.
    pub connections: u32,
    /// The epoch of the node's current cluster map.
    pub epoch: u64,
    /// The bytes of put payload that are granted but not yet received.
    pub granted_bytes: u64,
    /// The bytes pinned by queued responses and by requests that wait for flash.
    pub pinned_bytes: u64,
    /// Chunks that this node lacks and can rebuild, as far as is known.
    pub chunks_to_rebuild: u64,
}

impl NodeStats {
    pub(crate) fn add(&mut self, counters: &Counters) {
        for (name, value) in counters.named() {
            *self.counters.entry(name).or_default() += value;
        }
        for (kind, name) in REQUESTS {
            *self.requests.entry(name).or_default() += counters.requests_of(kind);
            let total = self.latency.entry(name).or_insert([0; LATENCY_BUCKETS]);
            for (total, count) in total.iter_mut().zip(counters.latency_of(kind)) {
                *total += count;
            }
        }
    }
}
