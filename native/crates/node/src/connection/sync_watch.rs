//! Waits for writes to reach stable storage.

use std::sync::mpsc::channel;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use holdfast_qos::Flow;
use holdfast_tiers::{DeleteDone, DurableDone, NotDurable, RecordChange, ReservedBlock};

use crate::server::shared::Shared;
use crate::server::wakeup::Wakeup;

/// The sync status of a parked request's record changes, such as deletes.
pub(crate) struct SyncWatch(Arc<(OnceLock<bool>, Wakeup)>);

impl SyncWatch {
    pub(crate) fn new(wakeup: Wakeup) -> Self {
        Self(Arc::new((OnceLock::new(), wakeup)))
    }

    /// Returns the callback that the store calls when the sync has succeeded or failed.
    pub(crate) fn callback(&self) -> DeleteDone {
        let watch = Arc::clone(&self.0);
        Box::new(move |result| {
            watch.0.get_or_init(|| result.is_ok());
            watch.1.wake();
        })
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.0.0.get().is_some()
    }

    pub(crate) fn is_synced(&self) -> bool {
        self.0.0.get() == Some(&true)
    }
}

impl Shared {
    /// Writes durable blocks within repair's share of the disk. Returns the results of the writes
    /// that complete within `wait`.
    pub(crate) fn commit_synced(
        &self,
        reservations: Vec<(ReservedBlock, u32)>,
        wait: Duration,
    ) -> Vec<Result<(), NotDurable>> {
        let count = reservations.len();
        let (sender, info) = channel();
        let done: DurableDone = Arc::new(move |_, result| {
            // The send fails only if the receiver has timed out.
            let _ = sender.send(result);
        });
        let now_ms = self.clock.monotonic_ms();
        let flow = self.qos.tenant(Flow::REPAIR.id).flow();
        self.engine
            .commit_durable(flow, reservations, now_ms, &done);
        let until = Instant::now() + wait;
        let next = || (info.recv_timeout(until.saturating_duration_since(Instant::now()))).ok();
        std::iter::from_fn(next).take(count).collect()
    }

    /// Changes records and waits for the disk, `wait` at most. Returns for each change whether it
    /// is on stable storage.
    pub(crate) fn change_synced(
        &self,
        space: u32,
        changes: &[RecordChange],
        wait: Duration,
    ) -> Vec<bool> {
        let (sender, end) = channel();
        let done = Box::new(move |result| {
            // The send fails only if the receiver has timed out.
            let _ = sender.send(result);
        });
        let now_ms = self.clock.monotonic_ms();
        let applied = self.engine.change_records(space, changes, now_ms, done);
        let is_synced = end.recv_timeout(wait) == Ok(Ok(()));
        applied.into_iter().map(|it| it && is_synced).collect()
    }
}
