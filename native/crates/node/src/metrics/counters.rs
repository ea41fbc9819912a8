//! The counters and latency histograms of one reactor.

use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_wire::{KeyStatus, Kind};

/// Buckets of a latency histogram: bucket i counts times from 2^i to 2^(i+1) microseconds.
pub(crate) const BUCKETS: usize = 28;
const KINDS: usize = 32;

pub(crate) fn bucket_of(elapsed_us: u64) -> usize {
    (elapsed_us.max(1).ilog2() as usize).min(BUCKETS - 1)
}

/// A monotonic counter that can be read without a lock.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    pub(crate) fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident),+ $(,)?) => {
        /// What one reactor counts. Each reactor has its own, so that counting costs no traffic
        /// between cores.
        #[derive(Debug, Default)]
        pub(crate) struct Counters {
            $($(#[$doc])* pub(crate) $name: Counter,)+
            requests: [Counter; KINDS],
            latency: [[Counter; BUCKETS]; KINDS],
        }

        impl Counters {
            /// Name and value of every plain counter.
            pub(crate) fn named(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name.value())),+]
            }
        }
    };
}

counters! {
    /// Connections taken.
    connections_accepted,
    /// Connections refused because the connection limit was reached.
    connections_refused,
    /// Unauthenticated connections dropped because too many were waiting for their hello.
    strangers_dropped,
    /// Bytes read from sockets.
    bytes_received,
    /// Bytes written to sockets.
    bytes_sent,
    /// Bytes copied out of offered regions.
    bytes_copied,
    /// Keys of exists and get that were stored here.
    keys_hit,
    /// Keys of exists and get requests that were not found.
    keys_missed,
    /// Blocks stored by puts.
    keys_stored,
    /// Keys of puts that were stored already.
    keys_present,
    /// Keys answered busy.
    keys_busy,
    /// Keys of puts that can never be stored as asked.
    keys_refused,
    /// Keys of puts for which durable storage had no room.
    keys_full,
    /// Blocks whose bytes did not match the caller's checksum when they arrived.
    keys_corrupt_received,
    /// Stored blocks dropped after a reader reported a checksum mismatch that the node confirmed.
    keys_corrupt_stored,
    /// Keys of groups that this node does not own.
    keys_not_owned,
    /// Requests whose deadline passed before they were answered.
    requests_expired,
    /// Requests answered with partial results because their deadline was near.
    requests_cut_short,
    /// Requests that their handler refused, for example for a missing right.
    requests_denied,
    /// Handshakes and requests whose refusal goes to the audit log.
    access_denied,
    /// Connections closed because the peer did not read its responses in time.
    readers_cut,
    /// Connections closed because the peer did not send its payload in time.
    writers_cut,
    /// Connections closed by the idle timeout.
    idle_closed,
    /// Connections closed because of a protocol violation.
    protocol_errors,
    /// Hellos refused.
    hellos_refused,
    /// RDMA queue pairs opened.
    remote_opened,
    /// RDMA queue pairs that failed.
    remote_failures,
    /// Work requests posted to RDMA devices.
    remote_work_requests,
    /// Reactor wakeups caused by RDMA completion events.
    remote_wakes,
    /// Bytes that RDMA devices wrote to callers' memory.
    remote_bytes_written,
    /// Bytes that RDMA devices read from callers' memory.
    remote_bytes_read,
    /// Connections closed because their handler panicked.
    panics,
}

impl Counters {
    pub(crate) fn request(&self, kind: Kind) {
        self.requests[kind as usize % KINDS].add(1);
    }

    pub(crate) fn latency(&self, kind: Kind, elapsed_us: u64) {
        self.latency[kind as usize % KINDS][bucket_of(elapsed_us)].add(1);
    }

    /// Counts a key that was asked for.
    pub(crate) fn key_read(&self, status: KeyStatus) {
        let counter = match status {
            KeyStatus::Hit => &self.keys_hit,
            KeyStatus::Busy => &self.keys_busy,
            _ => &self.keys_missed,
        };
        counter.add(1);
    }

    /// Counts the final statuses of a put.
    pub(crate) fn put_statuses(&self, statuses: &[KeyStatus]) {
        let count = |wanted| statuses.iter().filter(|status| **status == wanted).count() as u64;
        self.keys_stored.add(count(KeyStatus::Stored));
        self.keys_present.add(count(KeyStatus::Present));
        self.keys_busy.add(count(KeyStatus::Busy));
        self.keys_refused.add(count(KeyStatus::Refused));
        self.keys_full.add(count(KeyStatus::Full));
        self.keys_corrupt_received.add(count(KeyStatus::Corrupt));
        self.keys_not_owned.add(count(KeyStatus::NotOwner));
    }

    pub(crate) fn requests_of(&self, kind: Kind) -> u64 {
        self.requests[kind as usize % KINDS].value()
    }

    pub(crate) fn latency_of(&self, kind: Kind) -> [u64; BUCKETS] {
        std::array::from_fn(|bucket| self.latency[kind as usize % KINDS][bucket].value())
    }
}
