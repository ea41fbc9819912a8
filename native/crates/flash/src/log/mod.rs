//! The log runs on the store's thread. It turns queued work into disk operations, and updates the
//! state as they complete.

mod batch_memory;
mod build;
mod complete;
mod flights;
mod jobs;
mod load;
mod moving;
mod reads;
mod reclaim;
mod sync;
mod victim;
mod workers;
mod writer;

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::disk::{Action, Completion, Disk, Operation};
use crate::encryption::Encryption;
use crate::failures::{AppendFailure, ReadFailure};
use crate::layout::{Geometry, SegmentKind, StoreId};
use crate::page_memory::PagePool;
use crate::random::random_number;
use crate::state::{Ended, Health, Payload, State};
use crate::types::{ReadDone, ReadEnd};
use flights::{Flight, Flights};
use jobs::Job;
pub(crate) use reads::{check_capacity, end as read_end};
pub(crate) use reclaim::FOOTER_READ_PAGES;
use reclaim::Reclaim;
use victim::Rotation;
use workers::Workers;
use writer::{BatchStage, Stage, Writer};

/// The store is disabled after this many consecutive write errors.
const WRITE_ERRORS_MAX: u32 = 3;
/// The store stops reading after this many consecutive read errors.
const READ_ERRORS_MAX: u32 = 64;
/// The number of attempts to read a durable block before it counts as unreadable.
const READ_TRIES_MAX: u32 = 4;
/// The pause between two steps of an expiry pass.
const AGING_PAUSE: Duration = Duration::from_millis(1);
/// A job of at most this many bytes takes less time than handing it to a worker and back.
const INLINE_BYTES_MAX: usize = 128 << 10;
/// The pool's buffers are freed once the disk has been idle for this long.
const POOL_IDLE: Duration = Duration::from_secs(10);

pub(crate) struct Shared {
    pub(crate) state: Mutex<State>,
}

/// The part of a store that owns the disk.
pub struct Log {
    // The disk must be the first field. It is then dropped first, which ends all I/O on the memory
    // below.
    disk: Box<dyn Disk>,
    shared: Arc<Shared>,
    geometry: Geometry,
    store: StoreId,
    encryption: Encryption,
    /// The salt of the last opened flash segment. It starts at a random value and counts up.
    salt: u64,
    /// Operations that the disk had no room for.
    operations: VecDeque<Operation>,
    flights: Flights,
    workers: Workers,
    /// The batches, as (segment, number), whose buffers have not been assembled yet.
    unloaded: Vec<(u32, u32)>,
    /// The segments being written, oldest first. At most one of each kind accepts new batches.
    writers: Vec<Writer>,
    reclaim: Option<Reclaim>,
    rotation: Rotation,
    /// The remaining budget for rewriting cache blocks, in pages.
    moves_saved_pages: u64,
    /// Segments whose head was zeroed, which the next sync frees.
    wiped: Vec<u32>,
    /// Set when the reclaim of a durable segment found no room for its blocks. It is cleared when a
    /// segment is freed.
    cleaning_hopeless: bool,
    sync_flying: bool,
    /// The number of callers' reads that are at the disk or at a worker.
    reads_flying: u32,
    read_bytes_flying: u64,
    write_errors: u32,
    /// The number of consecutive failed reads.
    read_errors: u32,
    /// The time of the disk's latest completion.
    answered_at: Instant,
    completions: Vec<Completion>,
    /// Written payloads, which are dropped after the lock is released.
    let_go: Vec<Payload>,
    /// Buffers for encrypted and moved blocks.
    pool: PagePool,
    /// The marker file of a disk failure. It is created outside the lock, before any caller is
    /// notified.
    failed_file: Option<PathBuf>,
    /// Results that are delivered to callers after the lock is released.
    ended: Ended,
    reads_ended: Vec<(ReadDone, ReadEnd)>,
}

/// Creates an empty file unless it exists, and syncs it and its directory.
fn make_durably(path: &Path) -> io::Result<()> {
    let mut options = File::options();
    options.create(true).write(true).truncate(false);
    options.open(path)?.sync_all()?;
    path.parent()
        .map_or(Ok(()), |folder| File::open(folder)?.sync_all())
}

impl Log {
    pub(crate) fn new(disk: Box<dyn Disk>, shared: Arc<Shared>) -> Self {
        let (geometry, store, encryption) = {
            let state = shared.state.lock();
            (state.geometry, state.store, state.encryption.clone())
        };
        Self {
            workers: Workers::new(encryption.clone(), disk.waker()),
            disk,
            shared,
            geometry,
            store,
            encryption,
            salt: random_number(),
            operations: VecDeque::new(),
            flights: Flights::default(),
            unloaded: Vec::new(),
            writers: Vec::new(),
            reclaim: None,
            rotation: Rotation::default(),
            moves_saved_pages: 0,
            wiped: Vec::new(),
            cleaning_hopeless: false,
            sync_flying: false,
            reads_flying: 0,
            read_bytes_flying: 0,
            write_errors: 0,
            read_errors: 0,
            answered_at: Instant::now(),
            completions: Vec::new(),
            let_go: Vec::new(),
            pool: PagePool::default(),
            failed_file: None,
            ended: Ended::new(),
            reads_ended: Vec::new(),
        }
    }

    /// Starts the threads that compute checksums and ciphers. Without any, `turn` does that work.
    pub(crate) fn spawn_workers(&mut self, count: usize) -> io::Result<()> {
        self.workers.spawn(count)
    }

    fn awaits_event(&self) -> bool {
        !self.flights.is_empty() || !self.workers.is_idle()
    }

    /// Returns whether an operation is in flight, or whether [`Log::turn`] would start one.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        let state = self.shared.state.lock();
        let closing = state.stopping && state.health == Health::Serving;
        self.awaits_event()
            || self.reclaim.is_some()
            || !self.wiped.is_empty()
            || self.writers.iter().any(Writer::is_busy)
            || (closing && !self.writers.is_empty())
            || !state.reads.is_empty()
            || state.queues.iter().any(|queue| !queue.is_empty())
    }

    /// Returns whether the store was closed and the deadline for its remaining work has passed.
    #[must_use]
    pub fn is_overdue(&self) -> bool {
        let close_by = self.shared.state.lock().close_by;
        close_by.is_some_and(|close_by| Instant::now() >= close_by)
    }

    /// Starts all possible operations, waits up to `timeout` for completions, and handles them.
    /// Returns false once the store is closed and idle, or the disk has failed as a whole.
    pub fn turn(&mut self, timeout: Duration) -> bool {
        for job in self.workers.collect() {
            self.end_job(job);
        }
        let stopping = self.begin();
        if self.disk.submit(&mut self.operations).is_err() {
            self.give_up();
            return false;
        }
        self.tell();
        if stopping && !self.is_busy() {
            return false;
        }
        // With nothing in flight there is no completion to wait for, so pending work continues at
        // once.
        let idle = !self.awaits_event() && self.is_busy();
        let timeout = if idle || self.may_step() {
            Duration::ZERO
        } else {
            timeout.min(self.longest_wait())
        };
        let mut completions = std::mem::take(&mut self.completions);
        if self.disk.wait(timeout, &mut completions).is_err() {
            self.give_up();
            return false;
        }
        let answered = !completions.is_empty();
        for completion in completions.drain(..) {
            self.complete(completion);
        }
        self.watch(answered);
        self.completions = completions;
        self.tell();
        true
    }

    /// Returns the longest time for which the thread may sleep.
    fn longest_wait(&self) -> Duration {
        let state = self.shared.state.lock();
        if state.aging.is_passing() {
            return AGING_PAUSE;
        }
        Duration::from_millis(u64::from(state.config.unresponsive_after_ms) / 2)
    }

    /// Publishes the disk's delays, and marks it as unresponsive while operations are overdue and
    /// nothing completes.
    fn watch(&mut self, answered: bool) {
        if answered {
            self.answered_at = Instant::now();
        }
        let shared = Arc::clone(&self.shared);
        let mut state = shared.state.lock();
        let timeout = Duration::from_millis(state.config.unresponsive_after_ms.into());
        state.waiting_since = self.flights.oldest();
        state.counters.disk_writes = self.flights.writes;
        state.counters.disk_write_us = self.flights.write_us;
        let waiting = (state.waiting_since).is_some_and(|since| since.elapsed() >= timeout);
        let unresponsive = waiting && self.answered_at.elapsed() >= timeout;
        state.counters.stalls += u64::from(unresponsive && !state.unresponsive);
        state.unresponsive = unresponsive;
    }

    /// Starts all possible operations, and returns whether the store is closing.
    fn begin(&mut self) -> bool {
        let shared = Arc::clone(&self.shared);
        let mut state = shared.state.lock();
        self.begin_reads(&mut state);
        state.age();
        if state.health != Health::Serving {
            self.refuse_all(&mut state);
            return state.stopping;
        }
        // Queue the admitted writes first, because reclaim makes room for the next queued record.
        state.admit_writes(&mut self.let_go, &mut self.ended);
        self.step_reclaim(&mut state);
        self.build(&mut state, SegmentKind::Durable);
        self.build(&mut state, SegmentKind::Cache);
        if state.stopping && state.queues.iter().all(|queue| queue.is_empty()) {
            self.close_writers();
        }
        self.begin_sync(&mut state);
        let (stopping, closed_at) = (state.stopping, state.now / 1000);
        drop(state);
        self.load_batches();
        self.read_group();
        self.begin_footers(closed_at);
        stopping
    }

    /// Closes every open segment, so that it gets its footer.
    fn close_writers(&mut self) {
        for writer in &mut self.writers {
            if writer.stage == Stage::Open {
                writer.stage = Stage::Closing;
            }
        }
    }

    fn refuse_all(&mut self, state: &mut State) {
        for kind in [SegmentKind::Cache, SegmentKind::Durable] {
            let failure = AppendFailure::Failed;
            state.fail_queued(kind, failure, &mut self.let_go, &mut self.ended);
        }
    }

    fn fly(&mut self, flight: Flight, action: Action) {
        let token = self.flights.add(flight);
        // SAFETY: The action's memory belongs to `flight`, or to the batch that `flight` names.
        // Both are kept until the operation completes, and the disk is dropped before either of
        // them.
        self.operations
            .push_back(unsafe { Operation::new(token, action) });
    }

    /// Runs a small job at once, and passes a large one to the workers. The caller must not hold
    /// the lock.
    fn work(&mut self, mut job: Job) {
        if job.bytes() > INLINE_BYTES_MAX {
            return self.workers.start(job);
        }
        job.run(&self.encryption);
        self.end_job(job);
    }

    /// Drops written payloads, and keeps the buffers of moved blocks for reuse.
    fn reuse_memory(&mut self) {
        for payload in self.let_go.drain(..) {
            if let Payload::Moved(memory) = payload {
                self.pool.give(memory);
            }
        }
        if !self.awaits_event() && self.answered_at.elapsed() >= POOL_IDLE {
            self.pool = PagePool::default();
        }
    }

    /// Runs the callers' completion callbacks. This runs without the lock.
    fn tell(&mut self) {
        if let Some(path) = self.failed_file.take() {
            // If this fails, the data node must record the disk failure itself. It can still see
            // the failure in the store's statistics.
            let _ = make_durably(&path);
        }
        self.reuse_memory();
        for (end, result) in self.ended.drain(..) {
            end.tell(result);
        }
        for (done, end) in self.reads_ended.drain(..) {
            done(end);
        }
    }

    /// Handles a failure of the whole disk, after which nothing can be read or written.
    fn give_up(&mut self) {
        let shared = Arc::clone(&self.shared);
        let mut state = shared.state.lock();
        state.stopping = true;
        if state.health == Health::Serving {
            self.fail_store(&mut state);
        }
        state.health = Health::Lost;
        self.refuse_all(&mut state);
        drop(state);
        self.tell();
    }

    /// Stops the log and fails all of its remaining work.
    pub fn abandon(mut self) {
        self.give_up();
        let Self {
            disk,
            shared,
            flights,
            mut workers,
            writers,
            mut let_go,
            mut ended,
            ..
        } = self;
        // Dropping the disk ends all I/O, so the operations' memory can be released below.
        drop(disk);
        let checked = workers.stop().into_iter().filter_map(|job| match job {
            Job::CheckRead(job) => Some(job.queued),
            Job::Seal(_) | Job::CheckMove(_) => None,
        });
        let mut waiting: Vec<_> = checked.chain(flights.into_reads()).collect();
        let mut state = shared.state.lock();
        for writer in writers {
            for batch in writer.batches {
                for mut item in batch.items {
                    if batch.stage == BatchStage::Flying {
                        let_go.extend(state.release(&mut item, writer.kind));
                    }
                    state.fail(item, writer.kind, AppendFailure::Failed, &mut ended);
                }
            }
        }
        waiting.extend(state.reads.drain());
        drop(state);
        drop(let_go);
        for (end, result) in ended {
            end.tell(result);
        }
        for queued in waiting {
            let end = reads::end(queued.read, Err(ReadFailure::Stopped));
            (queued.done)(end);
        }
    }
}
