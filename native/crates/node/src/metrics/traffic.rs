//! The counters and latency histograms of one tenant.

use holdfast_wire::Kind;

use super::counters::{BUCKETS, Counter, Counters, bucket_of};

/// What one tenant has asked of a node since the node started.
#[derive(Debug, Clone, Default)]
pub struct TenantTraffic {
    /// Counters by name; they only grow.
    pub counters: [(&'static str, u64); 7],
    /// The latency histogram of gets.
    pub read_latency: [u64; BUCKETS],
    /// The latency histogram of puts.
    pub write_latency: [u64; BUCKETS],
}

/// The live counters behind [`TenantTraffic`].
#[derive(Debug, Default)]
pub(crate) struct TrafficCounters {
    /// Requests that wait for the tenant's limits, or have waited.
    pub(crate) throttled: Counter,
    requests: Counter,
    read_bytes: Counter,
    written_bytes: Counter,
    /// Keys that were hits, misses and busy.
    keys: [Counter; 3],
    read_latency: [Counter; BUCKETS],
    write_latency: [Counter; BUCKETS],
}

/// Returns a reactor's counts of hits, misses and busy keys.
pub(crate) fn key_counts(counters: &Counters) -> [u64; 3] {
    [
        &counters.keys_hit,
        &counters.keys_missed,
        &counters.keys_busy,
    ]
    .map(Counter::value)
}

impl TrafficCounters {
    /// Adds the keys that a reactor counted during a turn of this tenant.
    pub(crate) fn add_keys(&self, before: [u64; 3], after: [u64; 3]) {
        for (index, counter) in self.keys.iter().enumerate() {
            if after[index] > before[index] {
                counter.add(after[index] - before[index]);
            }
        }
    }

    /// Counts the payload that a get found, or that a put was granted.
    pub(crate) fn add_payload(&self, kind: Kind, bytes: u64) {
        match kind {
            Kind::Put | Kind::PutOffered => self.written_bytes.add(bytes),
            _ => self.read_bytes.add(bytes),
        }
    }

    pub(crate) fn add_response(&self, kind: Kind, elapsed_us: u64) {
        self.requests.add(1);
        match kind {
            Kind::Get | Kind::GetOffered => self.read_latency[bucket_of(elapsed_us)].add(1),
            Kind::Put | Kind::PutOffered => self.write_latency[bucket_of(elapsed_us)].add(1),
            _ => {}
        }
    }

    pub(crate) fn read(&self) -> TenantTraffic {
        TenantTraffic {
            counters: [
                ("requests", self.requests.value()),
                ("read_bytes", self.read_bytes.value()),
                ("written_bytes", self.written_bytes.value()),
                ("hits", self.keys[0].value()),
                ("misses", self.keys[1].value()),
                ("busy", self.keys[2].value()),
                ("throttled", self.throttled.value()),
            ],
            read_latency: self.read_latency.each_ref().map(Counter::value),
            write_latency: self.write_latency.each_ref().map(Counter::value),
        }
    }
}
