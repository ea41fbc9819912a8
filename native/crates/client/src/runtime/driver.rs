//! The threads that drive I/O. A thread that waits for its operation drives all operations. A
//! background thread drives those that no thread waits for.
//!
//! Invariants:
//! - At most one thread waits in the poller, and it does not hold the lock meanwhile.
//! - A caller that stops driving hands over to a waiting thread, or else to the background thread.
//! - Copies and decodes run without the lock, and a cancel waits for the step in progress.
//! - There is at most one background thread. It starts with a call, and ends when the client
//!   closes.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use holdfast_qos::Spin;
use holdfast_sync::{Condvar, Mutex, MutexGuard};

use super::fork::ForkGuard;
use super::poller::Poller;
use super::signals::block_signals;
use super::state::State;
use super::workers::Workers;
use crate::memory::copies::copy_step;
use crate::ops::operation::OperationShared;
use crate::ops::table::Job;
use crate::stripe::buffers::Buffers;
use crate::{ClientConfig, ClientError};

/// The interval at which the background thread checks for work that no other thread is doing.
const TICK: Duration = Duration::from_millis(50);
/// After this long without work, the background thread sleeps until it is notified.
const REST_AFTER: Duration = Duration::from_secs(1);
/// The longest time that one poll may block.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The maximum number of I/O turns or jobs that one non-blocking poll performs.
const LOOK_SLICES: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Background {
    /// The thread has not been started.
    None,
    Awake,
    /// The thread sleeps until it is notified.
    Asleep,
    Ended,
}

/// Which thread polls the sockets, and which threads wait.
pub(crate) struct DriverState {
    poller: Arc<Poller>,
    /// Whether a thread is polling.
    driving: bool,
    /// Whether the polling thread is the background thread.
    background_driving: bool,
    /// When the current poll times out.
    driving_until: Instant,
    /// When the last poll returned.
    driven_at: Instant,
    /// The operations whose threads wait while another thread polls.
    waiting: Vec<Arc<OperationShared>>,
    spin: Spin,
    background: Background,
}

impl DriverState {
    pub(crate) fn new(spin_us: Option<u32>, poller: Arc<Poller>) -> Self {
        Self {
            poller,
            driving: false,
            background_driving: false,
            driving_until: Instant::now(),
            driven_at: Instant::now(),
            waiting: Vec::new(),
            spin: Spin::new(spin_us),
            background: Background::None,
        }
    }

    pub(crate) fn is_polling(&self) -> bool {
        self.driving
    }

    /// Interrupts the current poll if it would miss a new timer.
    pub(crate) fn wake_before(&self, timer: Instant) {
        if self.driving && timer < self.driving_until {
            self.poller.wake();
        }
    }
}

/// The state that a client shares with its operations and its background thread.
pub(crate) struct Shared {
    pub state: Mutex<State>,
    poller: Arc<Poller>,
    /// Wakes the background thread, and any thread that waits for it to exit.
    background: Condvar,
    pub fork: ForkGuard,
    /// Reusable buffers for the parity and tails of striped blocks.
    pub buffers: Arc<Buffers>,
    pub workers: Arc<Workers>,
}

impl Shared {
    pub(crate) fn new(config: ClientConfig) -> Result<Self, ClientError> {
        let poller = Arc::new(Poller::new()?);
        let state = State::new(config, &poller)?;
        Ok(Self {
            workers: Arc::clone(&state.workers),
            state: Mutex::new(state),
            poller,
            background: Condvar::new(),
            fork: ForkGuard::new(),
            buffers: Arc::default(),
        })
    }

    /// Drives the I/O until the operation is done or `until` passes. Returns whether it is done.
    pub(crate) fn wait(&self, operation: &Arc<OperationShared>, until: Instant) -> bool {
        let mut state = self.state.lock();
        while !operation.done() {
            self.tell_background(&mut state);
            if let Some(job) = state.operations.take_job(operation.token) {
                self.hand_over(&state);
                Self::run(&mut state, job);
                continue;
            }
            if state.work() {
                MutexGuard::bump(&mut state);
                continue;
            }
            let now = Instant::now();
            if state.fire_timers(now) {
                continue;
            }
            if now >= until {
                break;
            }
            let next = state.next_timer().map_or(until, |timer| timer.min(until));
            if state.driver.driving {
                if state.driver.background_driving {
                    self.poller.wake();
                }
                state.driver.waiting.push(Arc::clone(operation));
                operation.changed.wait_until(&mut state, next);
                let waiting = &mut state.driver.waiting;
                if let Some(at) = waiting.iter().position(|it| Arc::ptr_eq(it, operation)) {
                    waiting.swap_remove(at);
                }
            } else {
                self.drive(&mut state, next, false);
            }
        }
        self.tell_background(&mut state);
        self.hand_over(&state);
        operation.done()
    }

    /// Polls the sockets with the lock released. Only one thread does this at a time.
    fn drive(&self, state: &mut MutexGuard<'_, State>, until: Instant, background: bool) {
        let now = Instant::now();
        let until = until.min(now + WAIT_MAX);
        let spin = if background {
            Duration::ZERO
        } else {
            state.driver.spin.budget(state.operations.bytes_in_flight())
        };
        state.driver.driving = true;
        state.driver.background_driving = background;
        state.driver.driving_until = until;
        let mut ready = Vec::new();
        let polled = MutexGuard::unlocked(state, || self.poller.wait(spin, until, &mut ready));
        state.driver.driving = false;
        state.driver.background_driving = false;
        state.driver.driven_at = Instant::now();
        let waited = state.driver.driven_at - now;
        state.driver.spin.record(waited, polled);
        state.pool.mark_ready(&ready);
    }

    /// Runs a job with the lock released. A copy retakes the lock after each step.
    fn run(state: &mut MutexGuard<'_, State>, job: Job) {
        let workers = Arc::clone(&state.workers);
        match job {
            Job::Copy(mut batches) => {
                while !batches.is_empty() {
                    MutexGuard::unlocked(state, || copy_step(&mut batches, &workers));
                    let unfinished = batches.into_iter().filter_map(|it| state.on_copied(it));
                    batches = unfinished.collect();
                }
            }
            Job::Decode(mut batch) => {
                MutexGuard::unlocked(state, || batch.compute(&workers));
                state.on_decoded(batch);
            }
        }
    }

    /// Wakes the background thread if a copy or decode job was queued for it.
    fn tell_background(&self, state: &mut State) {
        if state.operations.take_background_wakeup() {
            self.background.notify_one();
        }
    }

    /// If no thread is polling, wakes a waiting thread or the background thread to take over.
    pub(crate) fn hand_over(&self, state: &State) {
        if state.driver.driving {
            // The poller reports nothing about connections that this thread has left ready.
            if state.pool.has_ready() {
                self.poller.wake();
            }
            return;
        }
        if let Some(waiting) = state.driver.waiting.last() {
            waiting.changed.notify_all();
        } else if state.operations.has_background_operations() {
            self.background.notify_one();
        }
    }

    /// Makes progress on the I/O and on the operation's jobs, without blocking.
    pub(crate) fn look(&self, operation: &Arc<OperationShared>) {
        let mut state = self.state.lock();
        if !state.driver.driving {
            state.pool.poll_now();
        }
        for _ in 0..LOOK_SLICES {
            if let Some(job) = state.operations.take_job(operation.token) {
                Self::run(&mut state, job);
            } else if !state.work() {
                break;
            }
        }
        state.fire_timers(Instant::now());
        self.tell_background(&mut state);
        self.hand_over(&state);
    }

    /// Makes progress on other calls' I/O, unless another thread is polling. A thread calls this
    /// during a long computation, so that the nodes do not sit idle meanwhile.
    pub(crate) fn keep_moving(&self) {
        let Some(mut state) = self.state.try_lock() else {
            return;
        };
        if state.driver.driving || state.operations.is_empty() {
            return;
        }
        state.pool.poll_now();
        for _ in 0..LOOK_SLICES {
            if !state.work() {
                break;
            }
        }
        self.tell_background(&mut state);
        self.hand_over(&state);
    }

    /// Cancels an operation. Once this returns, nothing accesses the operation's memory.
    pub(crate) fn cancel(&self, operation: &Arc<OperationShared>) {
        let mut state = self.state.lock();
        if operation.done() {
            return;
        }
        state.operations.count().cancelled += 1;
        state.end(operation.token, holdfast_wire::KeyStatus::Cancelled);
        state.settle();
        while !operation.done() {
            // Another thread is copying for the operation, and stops after its current step.
            operation.changed.wait_for(&mut state, TICK);
        }
        self.hand_over(&state);
    }

    /// Ensures that a thread will drive a new operation, starting the background thread if needed.
    pub(crate) fn after_start(self: &Arc<Self>, state: &mut State, notify: bool) {
        match state.driver.background {
            Background::None => {
                state.driver.background = Background::Awake;
                let shared = Arc::clone(self);
                let started = thread::Builder::new()
                    .name("holdfast-client".to_owned())
                    .spawn(move || shared.run_background());
                if started.is_err() {
                    // Waiting threads drive the I/O for now. The next call retries the spawn.
                    state.driver.background = Background::None;
                }
            }
            Background::Asleep => {
                self.background.notify_one();
            }
            Background::Awake if notify => {
                if !state.driver.driving {
                    self.background.notify_one();
                } else if let Some(timer) = state.next_timer() {
                    state.driver.wake_before(timer);
                }
            }
            Background::Awake | Background::Ended => {}
        }
    }

    fn run_background(self: Arc<Self>) {
        block_signals();
        let mut state = self.state.lock();
        while !state.pool.is_closed() {
            let State {
                operations, driver, ..
            } = &mut *state;
            let is_awaited = |token| driver.waiting.iter().any(|it| it.token == token);
            if let Some(job) = operations.take_background_job(is_awaited) {
                Self::run(&mut state, job);
                // The job may have finished the polling thread's operation, so interrupt its poll.
                if state.driver.driving {
                    self.poller.wake();
                }
                continue;
            }
            let others = state.driver.driving || !state.driver.waiting.is_empty();
            if state.operations.has_background_operations() && !others {
                self.drive_in_background(&mut state);
                continue;
            }
            let idle = is_idle(&state);
            if idle && !others && state.driver.driven_at.elapsed() > REST_AFTER {
                state.driver.background = Background::Asleep;
                self.background.wait(&mut state);
                if !state.pool.is_closed() {
                    state.driver.background = Background::Awake;
                    state.driver.driven_at = Instant::now();
                }
                continue;
            }
            self.background.wait_for(&mut state, TICK);
            self.tick(&mut state);
        }
        state.driver.background = Background::Ended;
        self.background.notify_all();
    }

    /// Wakes the background thread of a closed client, and waits for its end until `deadline`.
    pub(crate) fn join_background(&self, state: &mut MutexGuard<'_, State>, deadline: Instant) {
        self.background.notify_all();
        self.poller.wake();
        while matches!(
            state.driver.background,
            Background::Awake | Background::Asleep
        ) {
            if self.background.wait_until(state, deadline).timed_out() {
                break;
            }
        }
    }

    /// Wakes the thread that drives the I/O, so that it sees another thread's changes.
    pub(crate) fn wake_driver(&self, state: &State) {
        if state.driver.driving {
            self.poller.wake();
        } else {
            self.hand_over(state);
        }
    }

    fn drive_in_background(&self, state: &mut MutexGuard<'_, State>) {
        if state.work() {
            MutexGuard::bump(state);
            return;
        }
        let now = Instant::now();
        if state.fire_timers(now) {
            return;
        }
        let until = state.next_timer().unwrap_or(now + WAIT_MAX);
        self.drive(state, until, true);
        self.hand_over(state);
    }

    /// Drives background operations and reconnects, unless another thread has polled within `TICK`.
    fn tick(&self, state: &mut MutexGuard<'_, State>) {
        if state.driver.driving
            || !state.driver.waiting.is_empty()
            || state.driver.driven_at.elapsed() < TICK
        {
            return;
        }
        if is_idle(state) {
            return;
        }
        state.pool.poll_now();
        while state.work() {
            MutexGuard::bump(state);
        }
        state.fire_timers(Instant::now());
    }
}

fn is_idle(state: &State) -> bool {
    state.operations.is_empty()
        && state.touches.next_timer().is_none()
        && !state.pool.has_pending_work(Instant::now())
}
