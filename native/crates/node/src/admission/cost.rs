//! The estimated cost of a request, and the measured cost of a connection's turn.

use holdfast_qos::SMALL_BYTES_MAX;

/// A request occupies a reactor about as long as sending this many bytes does.
const REQUEST_COST_BYTES: u64 = 8 << 10;
/// Each key of a request occupies a reactor about as long as sending this many bytes does.
const KEY_COST_BYTES: u64 = 256;

/// An upper bound on what a request consumes of its tenant's rate limits.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Cost {
    /// The number of keys. Each counts as one operation.
    pub(crate) keys: u64,
    /// The payload bytes if every block is transferred.
    pub(crate) bytes: u64,
}

impl Cost {
    pub(crate) fn is_small(self) -> bool {
        self.keys > 0 && self.bytes <= SMALL_BYTES_MAX
    }
}

/// What a connection has done in one turn.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Work {
    /// Bytes sent over the network, or given to an RDMA device to write.
    pub(crate) sent_bytes: u64,
    /// Bytes received over the network, or given to an RDMA device to read.
    pub(crate) received_bytes: u64,
    /// Bytes moved within the host.
    pub(crate) local_bytes: u64,
    pub(crate) requests: u64,
    pub(crate) keys: u64,
    /// Whether a tenant made a small request.
    pub(crate) has_small_request: bool,
}

impl Work {
    /// Reclassifies the sent and received bytes as local, for a connection within the host.
    pub(crate) fn count_as_local(&mut self) {
        self.local_bytes += self.sent_bytes + self.received_bytes;
        (self.sent_bytes, self.received_bytes) = (0, 0);
    }

    /// Returns the cost for fair queueing, in bytes.
    pub(crate) fn cost(&self) -> u64 {
        let moved_bytes = self.sent_bytes + self.received_bytes + self.local_bytes;
        moved_bytes + self.requests * REQUEST_COST_BYTES + self.keys * KEY_COST_BYTES
    }
}
