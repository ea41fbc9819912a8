//! Defers wake-ups until the notifying thread has released its locks.
//!
//! A thread that is woken earlier finds the lock taken and sleeps again.

use std::cell::{Cell, RefCell};
use std::thread::Thread;

thread_local! {
    static LOCKS_HELD: Cell<usize> = const { Cell::new(0) };
    static PENDING: RefCell<Vec<Thread>> = const { RefCell::new(Vec::new()) };
}

/// A guard that counts one lock held by this thread. Dropping the last one runs the wake-ups.
pub(crate) struct Deferral(());

impl Deferral {
    pub(crate) fn begin() -> Self {
        LOCKS_HELD.set(LOCKS_HELD.get() + 1);
        Self(())
    }
}

impl Drop for Deferral {
    fn drop(&mut self) {
        if LOCKS_HELD.replace(LOCKS_HELD.get() - 1) == 1 {
            // This fails only while the thread ends, when nothing is deferred any more.
            let _ = PENDING.try_with(|it| it.borrow_mut().drain(..).for_each(|it| it.unpark()));
        }
    }
}

/// Wakes `thread` as soon as the calling thread holds no lock.
pub(crate) fn wake(thread: &Thread) {
    let defer = |pending: &RefCell<Vec<Thread>>| pending.borrow_mut().push(thread.clone());
    if LOCKS_HELD.get() == 0 || PENDING.try_with(defer).is_err() {
        thread.unpark();
    }
}

pub(crate) fn are_pending() -> bool {
    PENDING.try_with(|it| !it.borrow().is_empty()) == Ok(true)
}
