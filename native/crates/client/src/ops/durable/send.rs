//! Batches the requests of many durable keys.

use holdfast_wire::limits::KEYS_PER_REQUEST_MAX;
use holdfast_wire::{PROBE_MISSED, PROBE_OUTDATED, Stamp};

use crate::connection::pool::ConnectionPool;
use crate::numbered::Numbered;
use crate::ops::batches::Target;
use crate::ops::operation::Running;
use crate::ops::request::{Request, RequestKind};

/// Collects the requests that one step of several keys produces.
#[derive(Default)]
pub(super) struct Outbox {
    batches: Numbered<Target, Vec<u32>>,
    /// The keys to send in hints, by node and by argument (`PROBE_OUTDATED` or `PROBE_MISSED`).
    hints: Numbered<(u64, u32), Vec<u32>>,
}

impl Outbox {
    pub(super) fn push(
        &mut self,
        (node, kind, stamp, slot): (u64, RequestKind, Stamp, Option<u8>),
        key: u32,
    ) {
        let attempt = Some((kind, stamp));
        self.batches
            .entry(Target {
                missed_by: None,
                node,
                slot,
                attempt,
            })
            .or_default()
            .push(key);
    }

    /// Queues a hint to a node that its record of a key is outdated.
    pub(super) fn hint(&mut self, node: u64, key: u32) {
        let keys = self.hints.entry((node, PROBE_OUTDATED)).or_default();
        keys.push(key);
    }

    /// Reports to `node` that the owner `absent` missed a write. The report goes through `node`
    /// because this client may be unable to reach `absent`.
    pub(super) fn report_missed(&mut self, node: u64, absent: u64, key: u32) {
        if let Ok(absent @ ..PROBE_MISSED) = u32::try_from(absent) {
            let keys = self.hints.entry((node, PROBE_MISSED | absent)).or_default();
            keys.push(key);
        }
    }

    /// Submits the hints, which no operation waits for, and returns the batches.
    pub(super) fn finish(
        self,
        running: &Running,
        pool: &mut ConnectionPool,
    ) -> Vec<(Target, Vec<u32>)> {
        for ((node, argument), keys) in self.hints {
            let mut hint = Request::own(RequestKind::Probe, running.space, running.deadline);
            let keys = keys.iter().take(KEYS_PER_REQUEST_MAX as usize);
            hint.ids = keys.map(|key| running.ids[*key as usize]).collect();
            hint.argument = argument;
            pool.submit_own(node, hint);
        }
        self.batches.into_iter().collect()
    }
}

impl Running {
    /// Makes a request part of the attempt with this stamp.
    pub(crate) fn stamp_request(&mut self, request: &mut Request, kind: RequestKind, stamp: Stamp) {
        (request.kind, request.stamp) = (kind, stamp);
        request.map_epoch = stamp.epoch.into();
        request.argument = match kind {
            RequestKind::Probe | RequestKind::Prepare => 0,
            _ => stamp.tag(),
        };
        if kind == RequestKind::Put {
            let keys = request.keys.iter();
            request.digests = keys.map(|key| self.durable_key(*key).digest).collect();
        } else {
            (request.segments, request.checksums) = (None, Vec::new());
        }
    }
}
