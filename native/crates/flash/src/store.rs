use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::Waker;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use holdfast_engine::{BlockId, ListedBlock, Millis, SpaceSpec};
use holdfast_qos::{Flow, Priority, SMALL_BYTES_MAX};
use parking_lot::{Condvar, Mutex};

use crate::disk::Disk;
use crate::failures::{AppendFailure, AppendRefused, ReadFailure};
use crate::log::{Log, Shared, check_capacity, read_end};
use crate::restart::{OpenReport, open_state};
use crate::state::{Health, QueuedRead};
use crate::stats::FlashStats;
use crate::types::{
    Append, AppendDone, Appended, DeleteDone, Deletion, Durability, Location, PutFacts, ReadDone,
    ReadEnd, ReadInto,
};
use crate::{FlashConfig, FlashError};

/// The longest time for which the store's thread sleeps.
const TURN_TIMEOUT: Duration = Duration::from_secs(1);

/// The most threads for checksums and ciphers. Each encrypts about 1.5 GB/s, so together they match
/// the fastest drives.
const WORKERS_MAX: usize = 8;

/// Callers should stop deleting once this many tombstones are queued. Each takes about 150 bytes.
const WAITING_FOR_DELETES_MAX: usize = 1 << 18;

/// The most block uses that are buffered while the store's lock is busy.
const LATE_USES_MAX: usize = 1 << 14;

/// The time that a closing store has to write its queue.
const CLOSE_DEADLINE: Duration = Duration::from_secs(10);

/// The extra time after `CLOSE_DEADLINE` for the disk to finish the operations in flight.
const LET_GO_DEADLINE: Duration = Duration::from_secs(1);

/// A log-structured block store. Calls do not wait for the disk: the store's thread reports their
/// results through callbacks. Dropping the store closes it.
pub struct FlashStore {
    shared: Arc<Shared>,
    waker: Waker,
    thread: Mutex<Option<JoinHandle<()>>>,
    ended: Arc<Ended>,
    /// The (space, id) of each block use that `note_use` deferred because the lock was busy.
    late_uses: Mutex<Vec<(u32, BlockId)>>,
}

/// Whether the store's thread has ended.
#[derive(Default)]
struct Ended {
    over: Mutex<bool>,
    changed: Condvar,
}

impl FlashStore {
    /// Opens the store on a disk, or creates one on an empty disk.
    ///
    /// # Errors
    /// The configuration breaks a rule, the disk fails or holds something else, or the kernel
    /// refuses memory or a thread.
    pub fn open(
        config: FlashConfig,
        disk: Box<dyn Disk>,
        now: Millis,
    ) -> Result<(Self, OpenReport), FlashError> {
        let (store, mut log, report) = Self::open_stepped(config, disk, now)?;
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        log.spawn_workers(cores.min(WORKERS_MAX))
            .map_err(|source| FlashError::Thread { source })?;
        let (shared, ended) = (Arc::clone(&store.shared), Arc::clone(&store.ended));
        let thread = std::thread::Builder::new()
            .name("flash".to_owned())
            .spawn(move || serve(log, &shared, &ended))
            .map_err(|source| FlashError::Thread { source })?;
        *store.thread.lock() = Some(thread);
        Ok((store, report))
    }

    /// Works like [`FlashStore::open`], but starts no thread. The caller drives the log with
    /// [`Log::turn`], which lets tests and simulations control the order of events.
    ///
    /// # Errors
    /// See [`FlashStore::open`].
    pub fn open_stepped(
        config: FlashConfig,
        mut disk: Box<dyn Disk>,
        now: Millis,
    ) -> Result<(Self, Log, OpenReport), FlashError> {
        let config = config.validate()?;
        let (state, report) = open_state(&config, disk.as_mut(), now)?;
        let shared = Arc::new(Shared {
            state: Mutex::new(state),
        });
        let waker = disk.waker();
        let log = Log::new(disk, Arc::clone(&shared));
        let store = Self {
            shared,
            waker,
            thread: Mutex::new(None),
            ended: Arc::default(),
            late_uses: Mutex::default(),
        };
        Ok((store, log, report))
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    pub(crate) fn wake(&self) {
        self.waker.wake_by_ref();
    }

    /// Queues the blocks of one put, and replaces `out` with the immediate result for each.
    ///
    /// A cache block may be refused because the write budget is low, or because it is the deepest
    /// of its put and such blocks of its space are rarely read.
    ///
    /// `done` is called once for each block that is [`Appended::Queued`].
    pub fn append(
        &self,
        spec: &SpaceSpec,
        durability: Durability,
        blocks: Vec<Append>,
        now: Millis,
        done: &AppendDone,
        out: &mut Vec<Appended>,
    ) {
        out.clear();
        let mut state = self.shared.state.lock();
        state.note(now);
        if let Some(first) = blocks.first().filter(|_| durability == Durability::Durable) {
            let (bytes, now) = (blocks.len() as u64 * u64::from(spec.block_bytes), state.now);
            state.write_contention.note(first.flow, bytes, now);
        }
        state.append_all((spec, durability), blocks, None, done, out);
        drop(state);
        self.wake();
    }

    /// Works like [`FlashStore::append`] for cache blocks that have waited in memory, and returns
    /// the immediate result for each. There is no completion callback.
    pub fn write_back(
        &self,
        spec: &SpaceSpec,
        blocks: Vec<Append>,
        facts: PutFacts,
        now: Millis,
    ) -> Vec<Appended> {
        let done: AppendDone = Arc::new(|_, _| {});
        let mut out = Vec::with_capacity(blocks.len());
        let mut state = self.shared.state.lock();
        state.note(now);
        state.append_all(
            (spec, Durability::Cache),
            blocks,
            Some(facts),
            &done,
            &mut out,
        );
        drop(state);
        self.wake();
        out
    }

    /// Replaces `out` with the location of each block, or `None` if it cannot be read. `touch`
    /// counts the lookup as a use, which keeps cache blocks longer.
    pub fn lookup(
        &self,
        space: u32,
        ids: &[BlockId],
        now: Millis,
        touch: bool,
        out: &mut Vec<Option<Location>>,
    ) {
        let mut state = self.shared.state.lock();
        state.lookup(space, ids, now, touch, out);
    }

    /// Returns whether the block with this write id is still stored. This does not count as a use.
    #[must_use]
    pub fn holds(&self, space: u32, id: &BlockId, write_id: u32) -> bool {
        self.shared.state.lock().holds(space, id, write_id)
    }

    /// If the space's tenant is at its quota, returns the idle time of its next block to be
    /// evicted. The store would refuse a new block that has been idle for longer.
    #[must_use]
    pub fn idle_ms_max(&self, spec: &SpaceSpec, now: Millis) -> Option<u64> {
        let mut state = self.shared.state.lock();
        state.note(now);
        state.victim_idle_ms(spec)
    }

    /// Returns whether the block is stored durably.
    #[must_use]
    pub fn holds_durably(&self, space: u32, id: &BlockId) -> bool {
        self.shared.state.lock().holds_durably(space, id)
    }

    /// Records a use of blocks that were read from memory. If the lock is busy, the use is deferred
    /// to a later call. Skipping it could make this node evict a prompt that other nodes keep.
    pub fn note_use(&self, space: u32, ids: &[BlockId], now: Millis) {
        let Some(mut state) = self.shared.state.try_lock() else {
            let mut late = self.late_uses.lock();
            let room = LATE_USES_MAX.saturating_sub(late.len());
            return late.extend(ids.iter().take(room).map(|id| (space, *id)));
        };
        for (space, id) in std::mem::take(&mut *self.late_uses.lock()) {
            state.note_use(space, &[id], now);
        }
        state.note_use(space, ids, now);
    }

    /// Starts reading blocks into the caller's buffers. `done` is called once for each read.
    pub fn read(&self, reads: Vec<ReadInto>, done: &ReadDone) {
        self.read_for(Flow::REPAIR, reads, done);
    }

    /// As [`FlashStore::read`], within a flow's fair share of the disk. A small batch goes first.
    pub fn read_for(&self, flow: Flow, reads: Vec<ReadInto>, done: &ReadDone) {
        let sizes = reads.iter().map(|it| u64::from(it.location.payload_bytes));
        let bytes: u64 = sizes.sum();
        let priority = match bytes <= SMALL_BYTES_MAX {
            true => Priority::Urgent,
            false => Priority::Bulk,
        };
        let mut refused: Vec<(ReadInto, ReadFailure)> = Vec::new();
        let mut state = self.shared.state.lock();
        let (reads_max, now) = (state.config.reads_queued_max, state.now);
        state.read_contention.note(flow, bytes, now);
        for mut read in reads {
            let failure = if let Err(failure) = check_capacity(&mut read) {
                failure
            } else if state.stopping {
                ReadFailure::Stopped
            } else if state.reads.len_of(flow) >= reads_max as usize {
                ReadFailure::Busy { reads_max }
            } else {
                let queued = QueuedRead {
                    flow,
                    read,
                    done: Arc::clone(done),
                    failures: 0,
                };
                state.reads.push(flow, priority, queued);
                continue;
            };
            refused.push((read, failure));
        }
        drop(state);
        self.wake();
        for (read, failure) in refused {
            done(read_end(read, Err(failure)));
        }
    }

    /// Deletes blocks, and reports for each id whether it was stored. They disappear at once, but a
    /// crash can bring them back until their tombstones are synced.
    pub fn delete(&self, space: u32, ids: &[BlockId], now: Millis, out: &mut [bool]) {
        let mut state = self.shared.state.lock();
        state.note(now);
        state.delete(space, ids, &[], out, None);
        drop(state);
        self.wake();
    }

    /// Works like [`FlashStore::delete`], but skips a block that no longer has the given write id.
    pub fn delete_writes(
        &self,
        space: u32,
        writes: &[(BlockId, u32)],
        now: Millis,
        out: &mut [bool],
    ) {
        let mut state = self.shared.state.lock();
        state.note(now);
        state.delete_writes(space, writes, out);
        drop(state);
        self.wake();
    }

    /// Returns the write id of each block, even while the disk is unresponsive or has failed.
    #[must_use]
    pub fn written_by(&self, space: u32, ids: &[BlockId]) -> Vec<Option<u32>> {
        self.shared.state.lock().written_by(space, ids)
    }

    /// Returns the callers' deletes that were recovered from tombstones, oldest first. A second
    /// call returns none.
    #[must_use]
    pub fn take_deletions(&self) -> Vec<Deletion> {
        self.shared.state.lock().deletions.take()
    }

    /// Deletes blocks on behalf of a client. `written_by` holds their write ids, or 0 where
    /// unknown. After a restart, [`FlashStore::take_deletions`] returns the deletes with a write
    /// id. `done` is called when the tombstones are synced, or at once if there are none or the
    /// store has stopped.
    pub fn delete_durable(
        &self,
        space: u32,
        ids: &[BlockId],
        written_by: &[u32],
        now: Millis,
        out: &mut [bool],
        done: DeleteDone,
    ) {
        let mut state = self.shared.state.lock();
        state.note(now);
        let unused = state.delete(space, ids, written_by, out, Some(done));
        let ended = state.has_ended();
        drop(state);
        self.wake();
        if let Some(done) = unused {
            done(if ended {
                Err(AppendFailure::Stopped)
            } else {
                Ok(())
            });
        }
    }

    /// Returns whether callers may issue more deletes. It is false while too many tombstones are
    /// queued. The store does not refuse tombstones itself, so they could otherwise fill memory.
    #[must_use]
    pub fn takes_deletes(&self) -> bool {
        self.shared.state.lock().waiting_tombstones() < WAITING_FOR_DELETES_MAX
    }

    /// Drops every block of the space, whose number must never be reused. The drop is not
    /// persisted, so call [`FlashStore::set_spaces_alive`] after a restart. The store's thread
    /// frees the space's capacity shortly.
    pub fn drop_space(&self, space: u32) {
        self.shared.state.lock().drop_space(space);
        self.wake();
    }

    /// Drops every space that is not in `alive`. Call this after a restart, once the cluster's
    /// spaces are known.
    pub fn set_spaces_alive(&self, alive: &[u32]) {
        self.shared.state.lock().keep_spaces(alive);
    }

    /// Drops expired blocks and those of dropped spaces, among `slots` records starting at `from`.
    /// Returns the next record, or 0 at the end. The store's thread does this too, so call it only
    /// to free space at once.
    pub fn sweep(&self, now: Millis, from: u32, slots: u32) -> u32 {
        self.shared.state.lock().sweep(now, from, slots)
    }

    /// Deletes the blocks whose space and group `keep` rejects, among `slots` records (65,536 at
    /// most) starting at `from`. Returns the next record, or 0 at the end. `keep` runs under the
    /// lock, so it must be quick.
    pub fn retain_groups(
        &self,
        from: u32,
        slots: u32,
        group_count: u32,
        keep: &dyn Fn(u32, u32) -> bool,
    ) -> u32 {
        let mut state = self.shared.state.lock();
        let next = state.retain_groups(from, slots, group_count, keep);
        drop(state);
        self.wake();
        next
    }

    /// Appends up to `limit` blocks of wanted groups to `out`, starting at record `from`. Returns
    /// the next record, or 0 at the end. `wanted` runs under the lock.
    pub fn list(
        &self,
        from: u32,
        limit: usize,
        group_count: u32,
        wanted: &dyn Fn(u32) -> bool,
        now: Millis,
        out: &mut Vec<ListedBlock>,
    ) -> u32 {
        let mut state = self.shared.state.lock();
        state.list(from, limit, group_count, wanted, now, out)
    }

    /// Returns how many more durable blocks of a space callers may put, and the refusal that the
    /// next would get.
    #[must_use]
    pub fn durable_capacity(&self, spec: &SpaceSpec) -> (u64, AppendRefused) {
        self.shared.state.lock().durable_capacity(spec)
    }

    /// Returns the size of the largest block that the store accepts, in bytes.
    #[must_use]
    pub fn block_bytes_max(&self) -> u32 {
        self.shared.state.lock().config.block_bytes_max()
    }

    /// Whether the store is reserved for durable blocks.
    #[must_use]
    pub fn is_durable_only(&self) -> bool {
        self.shared.state.lock().config.durable_only
    }

    /// Counters and gauges.
    #[must_use]
    pub fn stats(&self) -> FlashStats {
        self.shared.state.lock().stats()
    }

    /// Sets a tenant's quota, or removes it with `None`. New blocks evict the tenant's older cache
    /// blocks.
    pub fn set_tenant_limit(&self, tenant: u32, bytes: Option<u64>) {
        self.shared.state.lock().set_tenant_limit(tenant, bytes);
    }

    /// Calls [`FlashStore::close_within`] with the default deadline.
    pub fn close(&self) {
        self.close_within(CLOSE_DEADLINE);
    }

    /// Refuses new work, writes the queue and stops the thread. Returns false if operations are
    /// still in flight after the deadline. The thread then keeps their memory.
    pub fn close_within(&self, deadline: Duration) -> bool {
        let close_by = Instant::now() + deadline;
        let mut state = self.shared.state.lock();
        state.stopping = true;
        state.close_by.get_or_insert(close_by);
        drop(state);
        self.wake();
        let thread = self.thread.lock().take();
        let own = std::thread::current().id();
        let Some(thread) = thread.filter(|thread| thread.thread().id() != own) else {
            return true;
        };
        let mut over = self.ended.over.lock();
        let until = close_by + LET_GO_DEADLINE;
        while !*over && !self.ended.changed.wait_until(&mut over, until).timed_out() {}
        let ended = *over;
        drop(over);
        if ended {
            // The thread catches its own panics, so the join cannot fail.
            let _ = thread.join();
        }
        ended
    }
}

impl Drop for FlashStore {
    fn drop(&mut self) {
        self.close();
    }
}

/// Runs the store's thread. It signals `ended` on every exit, even after a panic.
fn serve(mut log: Log, shared: &Shared, ended: &Ended) {
    let run = || while log.turn(TURN_TIMEOUT) && !log.is_overdue() {};
    // After a panic, which has already been printed, the store is marked as lost and serves nothing
    // more.
    let _ = catch_unwind(AssertUnwindSafe(run));
    shared.state.lock().health = Health::Lost;
    let _ = catch_unwind(AssertUnwindSafe(|| log.abandon()));
    *ended.over.lock() = true;
    ended.changed.notify_all();
}

/// Returns a callback that sends the results of reads to a channel, for blocking callers.
pub(crate) fn ends_to(sender: std::sync::mpsc::Sender<ReadEnd>) -> ReadDone {
    Arc::new(move |end| {
        // The send fails only if the caller has stopped waiting.
        let _ = sender.send(end);
    })
}
