//! Makes the context of each read unique across members, restarts and calls.
//!
//! The `raft` crate identifies a pending read by its context alone. If two members used the same
//! context, one read would be lost, and a late answer from before a restart would allow a stale
//! read. Each context is therefore sent as `member id | nonce of this start | counter | host's
//! bytes`.

use std::collections::BTreeSet;

use crate::ReadPoint;

const PREFIX_BYTES: usize = 24;

/// The limit on a member's pending reads, and on the reads that a leader queues until a quorum
/// confirms them. A host batches many reads into one read point, so it stays far below the limit.
pub(crate) const READS_PENDING_MAX: usize = 4096;

#[derive(Debug)]
pub(crate) struct ReadPoints {
    member_id: u64,
    nonce: u64,
    asked: u64,
    waiting: BTreeSet<u64>,
}

impl ReadPoints {
    pub(crate) fn new(member_id: u64, nonce: u64) -> Self {
        Self {
            member_id,
            nonce,
            asked: 0,
            waiting: BTreeSet::new(),
        }
    }

    /// Returns `context` with a unique prefix. If too many reads are pending, the oldest is
    /// forgotten, because its deadline has long passed.
    pub(crate) fn wrap(&mut self, context: &[u8]) -> Vec<u8> {
        self.asked += 1;
        self.waiting.insert(self.asked);
        if self.waiting.len() > READS_PENDING_MAX {
            self.waiting.pop_first();
        }
        let mut wrapped = Vec::with_capacity(PREFIX_BYTES + context.len());
        for part in [self.member_id, self.nonce, self.asked] {
            wrapped.extend_from_slice(&part.to_le_bytes());
        }
        wrapped.extend_from_slice(context);
        wrapped
    }

    /// Strips the prefix from an answered read. Returns `None` if that read is not pending here.
    pub(crate) fn unwrap(&mut self, state: &raft::ReadState) -> Option<ReadPoint> {
        let (prefix, context) = state.request_ctx.split_at_checked(PREFIX_BYTES)?;
        let part = |at: usize| {
            let bytes = prefix[at..at + 8].try_into();
            u64::from_le_bytes(bytes.expect("a slice of eight bytes"))
        };
        if (part(0), part(8)) != (self.member_id, self.nonce) || !self.waiting.remove(&part(16)) {
            return None;
        }
        Some(ReadPoint {
            context: context.to_vec(),
            index: state.index,
        })
    }
}
