//! The operation table: running operations, their limits, their timers and their CPU jobs.

use std::collections::VecDeque;
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

use holdfast_wire::KeyStatus;

use super::operation::{Call, CopyBatch, Running};
use crate::cluster::view::ClusterView;
use crate::numbered::Numbered;
use crate::ops::kind::OperationKind;
use crate::runtime::poller::EventDescriptor;
use crate::runtime::random::Random;
use crate::runtime::timer_queue::TimerQueue;
use crate::stripe::decoding::DecodeBatch;
use crate::{ClientConfig, ClientError, ClusterMap, NodeEntry};

/// The timers of finished operations are pruned only once the queue has at least this many.
const TIMERS_MIN: usize = 1024;

/// The timers of an operation, which is identified by its token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OperationTimer {
    /// The operation's deadline, or its next check for slow nodes.
    Deadline,
    /// The operation's deferred keys are due for a retry.
    Retry,
    /// A durable operation may continue without slow nodes.
    Quorum,
}

/// Work that a thread does for an operation without the client's lock.
pub(crate) enum Job {
    Copy(Vec<CopyBatch>),
    Decode(DecodeBatch),
}

/// Counters of events that other modules report through `OperationTable::count`.
#[derive(Default)]
pub(crate) struct EventCounts {
    pub timed_out: u64,
    pub cancelled: u64,
    pub hedges: u64,
    pub keys_retried: u64,
    pub copies_mismatched: u64,
}

#[derive(Default)]
struct Totals {
    operations: u64,
    keys: u64,
    keys_served: u64,
    bytes_read: u64,
    bytes_written: u64,
}

pub(crate) struct OperationTable {
    operations_max: usize,
    bytes_in_flight_max: u64,
    spare_chunks: usize,
    threads: usize,
    random: Random,
    running: Numbered<u64, Box<Running>>,
    bytes_in_flight: u64,
    /// The number of operations that the background thread drives.
    in_background: usize,
    /// The number of jobs that no thread has taken.
    queued_jobs: usize,
    /// Whether the background thread must be woken for a job.
    has_background_job: bool,
    /// The tokens of finished operations that were started with `notify`.
    completed: Vec<u64>,
    completed_event: EventDescriptor,
    timers: TimerQueue<(u64, OperationTimer)>,
    totals: Totals,
    events: EventCounts,
}

impl OperationTable {
    pub(crate) fn new(config: &ClientConfig) -> Result<Self, ClientError> {
        Ok(Self {
            operations_max: config.operations_max,
            bytes_in_flight_max: config.bytes_in_flight_max,
            spare_chunks: config.spare_chunks,
            threads: config.threads,
            random: Random::new(config.seed),
            running: Numbered::default(),
            bytes_in_flight: 0,
            in_background: 0,
            queued_jobs: 0,
            has_background_job: false,
            completed: Vec::new(),
            completed_event: EventDescriptor::new()?,
            timers: TimerQueue::default(),
            totals: Totals::default(),
            events: EventCounts::default(),
        })
    }

    /// Checks that one more operation with this payload stays within the limits.
    pub(crate) fn check_capacity(&self, payload_bytes: u64) -> Result<(), ClientError> {
        let check = |what, asked: u64, in_flight: u64, limit: u64| {
            if in_flight + asked <= limit {
                return Ok(());
            }
            Err(ClientError::InFlight {
                what,
                asked,
                in_flight,
                limit,
            })
        };
        check(
            "operations",
            1,
            self.running.len() as u64,
            self.operations_max as u64,
        )?;
        check(
            "payload bytes",
            payload_bytes,
            self.bytes_in_flight,
            self.bytes_in_flight_max,
        )
    }

    /// Admits a call. The caller must pass the operation to [`Self::insert`] or [`Self::finish`].
    pub(crate) fn admit(
        &mut self,
        mut call: Call,
        cluster: &ClusterView,
    ) -> Result<Box<Running>, ClientError> {
        let space = cluster.space(call.space)?;
        let payload_bytes = call.payload_bytes(space);
        self.check_capacity(payload_bytes)?;
        if let Some(segments) = &call.segments {
            segments.acquire()?;
        }
        if matches!(call.kind, OperationKind::Put | OperationKind::Delete) {
            call.argument = self.random.write_id();
        }
        self.totals.operations += 1;
        self.totals.keys += call.ids.len() as u64;
        let token = self.totals.operations;
        let map = cluster.map().cloned().unwrap_or_else(ClusterMap::empty);
        if call.kind == OperationKind::Retentions {
            let as_id = |node: &NodeEntry| u128::from(node.id).to_le_bytes();
            call.ids = map.nodes.iter().map(as_id).collect();
        }
        let running = Running::new(token, call, space, map, self.spare_chunks);
        self.bytes_in_flight += payload_bytes;
        self.in_background += usize::from(running.in_background());
        // Prune old timers, which pile up because most operations end long before their deadline.
        let threshold = TIMERS_MIN.max(4 * self.running.len());
        (self.timers).prune(threshold, |(token, _)| self.running.contains_key(token));
        let (now, next) = (Instant::now(), running.hedge_at.unwrap_or(running.deadline));
        let early = now + next.saturating_duration_since(now) / 4;
        self.schedule(early, token, OperationTimer::Deadline);
        Ok(running)
    }

    pub(crate) fn get(&self, token: u64) -> Option<&Running> {
        self.running.get(&token).map(Box::as_ref)
    }

    /// Removes an operation for changing. Pass it to [`Self::insert`] or [`Self::finish`] later.
    pub(crate) fn take(&mut self, token: u64) -> Option<Box<Running>> {
        self.running.remove(&token)
    }

    pub(crate) fn insert(&mut self, running: Box<Running>) {
        self.running.insert(running.token(), running);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    pub(crate) fn tokens(&self, matches: impl Fn(&Running) -> bool) -> Vec<u64> {
        let matching = self.running.values().filter(|it| matches(it));
        matching.map(|it| it.token()).collect()
    }

    /// Releases a complete operation's memory and publishes its result.
    pub(crate) fn finish(&mut self, running: &mut Running) {
        self.discard_copies(running);
        self.discard_decode(running);
        self.bytes_in_flight -= running.payload_bytes;
        self.in_background -= usize::from(running.in_background());
        if let Some(segments) = &running.segments {
            segments.release();
        }
        let served = running.served_keys();
        self.totals.keys_served += served;
        match running.kind {
            OperationKind::Get => self.totals.bytes_read += served * running.block_bytes as u64,
            OperationKind::Put => self.totals.bytes_written += served * running.block_bytes as u64,
            _ => {}
        }
        let result = running.result();
        // An operation finishes once, so the result is still unset.
        let _ = running.shared.result.set(result);
        running.shared.changed.notify_all();
        if running.notify {
            self.completed.push(running.token());
            self.completed_event.set();
        }
    }

    pub(crate) fn completed_fd(&self) -> RawFd {
        self.completed_event.raw()
    }

    pub(crate) fn take_completed(&mut self) -> Vec<u64> {
        self.completed_event.clear();
        std::mem::take(&mut self.completed)
    }

    pub(crate) fn bytes_in_flight(&self) -> u64 {
        self.bytes_in_flight
    }

    pub(crate) fn has_background_operations(&self) -> bool {
        self.in_background > 0
    }

    /// Hands an operation to the background thread. Returns false if it has finished.
    pub(crate) fn move_to_background(&mut self, token: u64, notify: bool) -> bool {
        let Some(running) = self.running.get_mut(&token) else {
            return false;
        };
        self.in_background += usize::from(!running.in_background());
        running.notify |= notify;
        running.orphaned |= !notify;
        true
    }

    pub(crate) fn queue_copy(&mut self, batch: CopyBatch) {
        if let Some(running) = self.running.get_mut(&batch.request.operation) {
            running.copy_batches.push_back(batch);
            self.queued_jobs += 1;
            self.has_background_job |= running.in_background();
            running.shared.changed.notify_all();
        }
    }

    /// Queues the decoding of an operation's decodable stripes.
    pub(crate) fn queue_decode(&mut self, running: &mut Running) {
        if let Some(batch) = running.begin_decode() {
            running.decode = Some(batch);
            self.queued_jobs += 1;
            self.has_background_job |= running.in_background();
            running.shared.changed.notify_all();
        }
    }

    pub(crate) fn discard_copies(&mut self, running: &mut Running) -> VecDeque<CopyBatch> {
        self.queued_jobs -= running.copy_batches.len();
        std::mem::take(&mut running.copy_batches)
    }

    pub(crate) fn discard_decode(&mut self, running: &mut Running) {
        if running.decode.take().is_some() {
            self.queued_jobs -= 1;
            running.end_decode();
        }
    }

    pub(crate) fn has_jobs(&self) -> bool {
        self.queued_jobs > 0
    }

    /// Takes an operation's next job, with a batch of copies for each thread at most. The operation
    /// cannot finish before [`Self::end_job`] is called for each batch.
    pub(crate) fn take_job(&mut self, token: u64) -> Option<Job> {
        if !self.has_jobs() {
            return None;
        }
        let running = self.running.get_mut(&token)?;
        let (count, job) = match running.copy_batches.len().min(self.threads) {
            0 => (1, Job::Decode(running.decode.take()?)),
            count => (
                count,
                Job::Copy(running.copy_batches.drain(..count).collect()),
            ),
        };
        running.copying += count;
        self.queued_jobs -= count;
        Some(job)
    }

    /// Takes a job of any operation that no thread waits for.
    pub(crate) fn take_background_job(&mut self, is_awaited: impl Fn(u64) -> bool) -> Option<Job> {
        if !self.has_jobs() {
            return None;
        }
        let has_job = |it: &Running| !it.copy_batches.is_empty() || it.decode.is_some();
        let mut operations = self.running.values();
        let running = operations.find(|it| has_job(it) && !is_awaited(it.token()))?;
        self.take_job(running.token())
    }

    /// Whether a job for the background thread was queued since the last call.
    pub(crate) fn take_background_wakeup(&mut self) -> bool {
        std::mem::take(&mut self.has_background_job)
    }

    /// Records that a thread or a device has stopped accessing an operation's memory.
    pub(crate) fn end_job(&mut self, token: u64) {
        if let Some(running) = self.running.get_mut(&token) {
            running.copying -= 1;
            running.shared.changed.notify_all();
        }
    }

    /// The status with which an operation was ended, if it is waiting only for its jobs.
    pub(crate) fn ending(&self, token: u64) -> Option<KeyStatus> {
        self.get(token)?.ending
    }

    pub(crate) fn schedule(&mut self, when: Instant, token: u64, timer: OperationTimer) {
        self.timers.push(when, (token, timer));
    }

    /// Sets an operation's next check for slow nodes, or its deadline if `when` is `None`.
    pub(crate) fn schedule_hedge(&mut self, running: &mut Running, when: Option<Instant>) {
        running.hedge_at = when;
        let when = when.unwrap_or(running.deadline);
        self.schedule(when, running.token(), OperationTimer::Deadline);
    }

    /// Sets the timer for an operation's deferred keys, if it needs one, and returns its expiry.
    pub(crate) fn schedule_retry(&mut self, running: &mut Running, epoch: u64) -> Option<Instant> {
        let pause_ms = self.random.jitter(running.begin_backoff(epoch)?);
        let when = Instant::now() + Duration::from_millis(pause_ms);
        self.schedule(when, running.token(), OperationTimer::Retry);
        Some(when)
    }

    pub(crate) fn next_timer(&self) -> Option<Instant> {
        self.timers.next()
    }

    pub(crate) fn pop_timer(&mut self, now: Instant) -> Option<(u64, OperationTimer)> {
        self.timers.pop_due(now)
    }

    pub(crate) fn count(&mut self) -> &mut EventCounts {
        &mut self.events
    }

    pub(crate) fn stats(&self) -> [(&'static str, u64); 12] {
        [
            ("operations", self.totals.operations),
            ("operations_in_flight", self.running.len() as u64),
            ("keys", self.totals.keys),
            ("keys_served", self.totals.keys_served),
            ("bytes_read", self.totals.bytes_read),
            ("bytes_written", self.totals.bytes_written),
            ("bytes_in_flight", self.bytes_in_flight),
            ("timed_out", self.events.timed_out),
            ("cancelled", self.events.cancelled),
            ("hedges", self.events.hedges),
            ("keys_asked_again", self.events.keys_retried),
            ("copies_mismatched", self.events.copies_mismatched),
        ]
    }
}
