use std::ops::{Deref, DerefMut};
use std::sync::{self, PoisonError, TryLockError};
use std::thread;

use crate::wakeups::{self, Deferral};

/// The number of times that a thread yields before it sleeps. Most holders keep the lock for one
/// system call, which takes less time than sleeping and being woken.
const YIELDS_MAX: usize = 10;

pub(crate) fn lock<T>(mutex: &sync::Mutex<T>) -> sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn try_lock<T>(mutex: &sync::Mutex<T>) -> Option<sync::MutexGuard<'_, T>> {
    match mutex.try_lock() {
        Ok(guard) => Some(guard),
        Err(TryLockError::Poisoned(error)) => Some(error.into_inner()),
        Err(TryLockError::WouldBlock) => None,
    }
}

/// A mutex whose holder can release it for a while, or let a waiting thread go first.
#[derive(Debug, Default)]
pub struct Mutex<T> {
    value: sync::Mutex<T>,
    /// Held by the thread that is next in line for `value`.
    next: sync::Mutex<()>,
}

impl<T> Mutex<T> {
    /// Returns an unlocked mutex.
    pub const fn new(value: T) -> Self {
        Self {
            value: sync::Mutex::new(value),
            next: sync::Mutex::new(()),
        }
    }

    /// Waits for the lock.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.guard(try_lock(&self.value).unwrap_or_else(|| self.contend()))
    }

    /// Takes the lock if it is free.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        try_lock(&self.value).map(|held| self.guard(held))
    }

    /// Returns the value without locking.
    pub fn get_mut(&mut self) -> &mut T {
        self.value.get_mut().unwrap_or_else(PoisonError::into_inner)
    }

    fn guard<'a>(&'a self, held: sync::MutexGuard<'a, T>) -> MutexGuard<'a, T> {
        MutexGuard {
            mutex: self,
            held: Some((held, Deferral::begin())),
        }
    }

    #[cold]
    fn contend(&self) -> sync::MutexGuard<'_, T> {
        let retry = |_| {
            thread::yield_now();
            try_lock(&self.value)
        };
        let held = (0..YIELDS_MAX).find_map(retry);
        held.unwrap_or_else(|| self.wait_in_line())
    }

    fn wait_in_line(&self) -> sync::MutexGuard<'_, T> {
        let _next = lock(&self.next);
        lock(&self.value)
    }
}

/// Holds a [`Mutex`] until it is dropped.
pub struct MutexGuard<'a, T> {
    mutex: &'a Mutex<T>,
    /// `None` only inside `unlocked` and `bump`. The lock comes first in the tuple, so that it is
    /// released before the `Deferral` wakes other threads.
    held: Option<(sync::MutexGuard<'a, T>, Deferral)>,
}

impl<T> MutexGuard<'_, T> {
    /// Runs `work` without the lock, and then takes the lock again.
    pub fn unlocked<R>(guard: &mut Self, work: impl FnOnce() -> R) -> R {
        guard.held = None;
        let result = work();
        *guard = guard.mutex.lock();
        result
    }

    /// Lets a thread that waits for the lock have it first, if there is one.
    pub fn bump(guard: &mut Self) {
        if wakeups::are_pending() || try_lock(&guard.mutex.next).is_none() {
            guard.held = None;
            *guard = guard.mutex.guard(guard.mutex.wait_in_line());
        }
    }
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.held.as_ref().expect("the lock is held").0
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.held.as_mut().expect("the lock is held").0
    }
}
