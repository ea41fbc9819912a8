use std::sync;
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use crate::mutex::{MutexGuard, lock};
use crate::wakeups::wake;

/// A condition variable for a [`crate::Mutex`]. A wait can end without a notification.
#[derive(Debug, Default)]
pub struct Condvar {
    /// The threads that wait and have not been notified, the earliest first.
    waiting: sync::Mutex<Vec<Thread>>,
}

/// How a wait with a time limit ended.
#[derive(Debug, Clone, Copy)]
pub struct WaitResult(bool);

impl WaitResult {
    /// Whether the time passed without a notification.
    #[must_use]
    pub fn timed_out(self) -> bool {
        self.0
    }
}

impl Condvar {
    /// Creates a condition variable without waiters.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Releases the lock, waits for a notification, and takes the lock again.
    pub fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        self.sleep(guard, thread::park);
    }

    /// Waits like [`Self::wait`], until `deadline` at most.
    pub fn wait_until<T>(&self, guard: &mut MutexGuard<'_, T>, deadline: Instant) -> WaitResult {
        let is_notified = self.sleep(guard, || {
            thread::park_timeout(deadline.saturating_duration_since(Instant::now()));
        });
        WaitResult(!is_notified && Instant::now() >= deadline)
    }

    /// Waits like [`Self::wait`], for `timeout` at most.
    pub fn wait_for<T>(&self, guard: &mut MutexGuard<'_, T>, timeout: Duration) -> WaitResult {
        self.wait_until(guard, Instant::now() + timeout)
    }

    /// Wakes one waiting thread, once the caller has released its locks.
    pub fn notify_one(&self) {
        let mut waiting = lock(&self.waiting);
        if !waiting.is_empty() {
            wake(&waiting.remove(0));
        }
    }

    /// Wakes all waiting threads, once the caller has released its locks.
    pub fn notify_all(&self) {
        lock(&self.waiting).drain(..).for_each(|it| wake(&it));
    }

    /// Returns whether this thread was notified while `park` ran.
    fn sleep<T>(&self, guard: &mut MutexGuard<'_, T>, park: impl FnOnce()) -> bool {
        let me = thread::current();
        let id = me.id();
        lock(&self.waiting).push(me);
        MutexGuard::unlocked(guard, park);
        let mut waiting = lock(&self.waiting);
        let at = waiting.iter().position(|it| it.id() == id);
        at.map(|at| waiting.remove(at)).is_none()
    }
}
