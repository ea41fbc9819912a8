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
    Append, AppendDone, Appended, DeleteDone, Deletion, Durability, Location, ReadDone, ReadEnd,
    ReadInto,
};
use crate::{FlashConfig, FlashError};

/// Longest wait of the store's thread without a look around.
const TURN_TIMEOUT: Duration = Duration::from_secs(1);

/// Blocks and tombstones that may wait before callers are to delete no more; some 150 bytes each.
const WAITING_FOR_DELETES_MAX: usize = 1 << 18;

/// Longest time for what is queued when the store is closed.
const CLOSE_DEADLINE: Duration = Duration::from_secs(10);

/// What the disk has then to let go of memory.
const LET_GO_DEADLINE: Duration = Duration::from_secs(1);

/// A log-structured store of blocks. Calls never wait for the disk; ends are told by the store's
/// thread. Dropping it closes it.
pub struct FlashStore {
    shared: Arc<Shared>,
    waker: Waker,
    thread: Mutex<Option<JoinHandle<()>>>,
    ended: Arc<Ended>,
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
        let (store, log, report) = Self::open_stepped(config, disk, now)?;
        let (shared, ended) = (Arc::clone(&store.shared), Arc::clone(&store.ended));
        let thread = std::thread::Builder::new()
            .name("flash".to_owned())
            .spawn(move || serve(log, &shared, &ended))
            .map_err(|source| FlashError::Thread { source })?;
        *store.thread.lock() = Some(thread);
        Ok((store, report))
    }

    /// As [`FlashStore::open`], without a thread: the caller gives turns to the log. For tests
    /// and simulations that decide themselves what happens when.
    ///
    /// # Errors
    /// As of [`FlashStore::open`].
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
        };
        Ok((store, log, report))
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    pub(crate) fn wake(&self) {
        self.waker.wake_by_ref();
    }

    /// Takes blocks of one put into the write queue; replaces `out` by what became of each.
    ///
    /// A cache block is also refused when it is not worth its write: by the write budget, or
    /// because it is the deepest of its put and those of its space are never asked for again.
    ///
    /// `done` is told once for each that is [`Appended::Queued`].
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
        let deepest = blocks.iter().map(|block| block.key.position).max();
        for block in blocks {
            let is_deepest = Some(block.key.position) == deepest;
            let appended = state.append(spec, durability, block, is_deepest, done);
            out.push(appended);
        }
        drop(state);
        self.wake();
    }

    /// Replaces `out` by where each block lies; `None` for those that cannot be read. `touch`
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

    /// Whether the block that a put wrote is still here. No use of it.
    #[must_use]
    pub fn holds(&self, space: u32, id: &BlockId, write_id: u32) -> bool {
        self.shared.state.lock().holds(space, id, write_id)
    }

    /// Whether a block is here as one of a durable space.
    #[must_use]
    pub fn holds_durably(&self, space: u32, id: &BlockId) -> bool {
        self.shared.state.lock().holds_durably(space, id)
    }

    /// Counts a use of blocks that were read elsewhere, unless somebody else has the store's lock
    /// just now: a use more or less does not matter.
    pub fn note_use(&self, space: u32, ids: &[BlockId]) {
        if let Some(mut state) = self.shared.state.try_lock() {
            state.note_use(space, ids);
        }
    }

    /// Begins to read blocks into the caller's memory. `done` is told once for each.
    pub fn read(&self, reads: Vec<ReadInto>, done: &ReadDone) {
        self.read_for(Flow::REPAIR, reads, done);
    }

    /// As [`FlashStore::read`], within a flow's fair share of the disk. A small batch goes first.
    pub fn read_for(&self, flow: Flow, reads: Vec<ReadInto>, done: &ReadDone) {
        let sizes = reads.iter().map(|it| u64::from(it.location.payload_bytes));
        let priority = match sizes.sum::<u64>() <= SMALL_BYTES_MAX {
            true => Priority::Urgent,
            false => Priority::Bulk,
        };
        let mut refused: Vec<(ReadInto, ReadFailure)> = Vec::new();
        let mut state = self.shared.state.lock();
        let reads_max = state.config.reads_queued_max;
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

    /// Drops blocks; for each id whether it was there. They cannot be found any more at once, and
    /// after a crash either, once their tombstones are on stable storage.
    pub fn delete(&self, space: u32, ids: &[BlockId], now: Millis, out: &mut [bool]) {
        let mut state = self.shared.state.lock();
        state.note(now);
        state.delete(space, ids, &[], out, None);
        drop(state);
        self.wake();
    }

    /// As [`FlashStore::delete`], of blocks that are still those of the given writes: what was put
    /// again stays.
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

    /// The put that wrote each block, also while the disk is silent or has failed.
    #[must_use]
    pub fn written_by(&self, space: u32, ids: &[BlockId]) -> Vec<Option<u32>> {
        self.shared.state.lock().written_by(space, ids)
    }

    /// What callers deleted before the start, as far as tombstones are left: the oldest first, and
    /// once.
    #[must_use]
    pub fn take_deletions(&self) -> Vec<Deletion> {
        self.shared.state.lock().deletions.take()
    }

    /// As [`FlashStore::delete`], for a caller: `written_by` are the puts that wrote the blocks, 0
    /// where that is not known, and [`FlashStore::take_deletions`] names them after a restart.
    /// `done` is told when the tombstones are on stable storage, or at once when there are none or
    /// the store has ended.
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

    /// Whether callers may delete now: not while so many tombstones wait for the disk, which no
    /// write budget bounds, that they would fill memory.
    #[must_use]
    pub fn takes_deletes(&self) -> bool {
        self.shared.state.lock().waiting_tombstones() < WAITING_FOR_DELETES_MAX
    }

    /// Drops every block of the space. Its number must not be used again: after a restart
    /// [`FlashStore::set_spaces_alive`] tells which ones are left. The room of its durable blocks
    /// comes back a moment later, when the store's thread has looked at all records.
    pub fn drop_space(&self, space: u32) {
        self.shared.state.lock().drop_space(space);
        self.wake();
    }

    /// Drops every space that is not among these: to be called after a restart, when it is known
    /// which spaces the cluster still has.
    pub fn set_spaces_alive(&self, alive: &[u32]) {
        self.shared.state.lock().keep_spaces(alive);
    }

    /// Forgets expired blocks and those of dropped spaces among `slots` records from `from` on;
    /// where to go on, 0 after the last. The store's thread does so by itself in good time; this is
    /// for whoever wants the room at once.
    pub fn sweep(&self, now: Millis, from: u32, slots: u32) -> u32 {
        self.shared.state.lock().sweep(now, from, slots)
    }

    /// Deletes blocks whose space and group `keep` denies among `slots` records (65,536 at most)
    /// from `from` on (0 to begin); where to go on, 0 after the last. `keep` is called under the
    /// store's lock: it must be quick.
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

    /// Appends up to `limit` blocks of wanted groups from record `from` on (0 to begin); where to
    /// go on, 0 after the last. The place of a block in its prefix is not known here: 0 for all.
    /// `wanted` is called as in [`FlashStore::retain_groups`].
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

    /// How many more durable blocks of a space callers may put, and what refuses the next one.
    #[must_use]
    pub fn durable_capacity(&self, spec: &SpaceSpec) -> (u64, AppendRefused) {
        self.shared.state.lock().durable_capacity(spec)
    }

    /// Largest block, bytes.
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

    /// Bounds what a tenant may hold; `None` lifts the bound. Its oldest cache blocks go when
    /// others come.
    pub fn set_tenant_limit(&self, tenant: u32, bytes: Option<u64>) {
        self.shared.state.lock().set_tenant_limit(tenant, bytes);
    }

    /// Takes no more, writes what is queued and ends the thread, as [`FlashStore::close_within`].
    pub fn close(&self) {
        self.close_within(CLOSE_DEADLINE);
    }

    /// Takes no more, writes what is queued and ends the thread; false when the disk does not let
    /// go of what is under way. Memory that it may still use is kept then.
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
            // It has caught its panics.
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

/// The store's thread. Whoever waits for it is told, however it ends.
fn serve(mut log: Log, shared: &Shared, ended: &Ended) {
    let run = || while log.turn(TURN_TIMEOUT) && !log.is_overdue() {};
    // A panic has been printed; nothing is told or read by a log that is out of order.
    let _ = catch_unwind(AssertUnwindSafe(run));
    shared.state.lock().health = Health::Lost;
    let _ = catch_unwind(AssertUnwindSafe(|| log.abandon()));
    *ended.over.lock() = true;
    ended.changed.notify_all();
}

/// Sends the ends of reads to a channel: for callers that wait.
pub(crate) fn ends_to(sender: std::sync::mpsc::Sender<ReadEnd>) -> ReadDone {
    Arc::new(move |end| {
        // Whoever waits no longer does not want to know.
        let _ = sender.send(end);
    })
}
