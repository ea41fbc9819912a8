//! The threads that run a store's jobs, so that one core does not limit a drive.

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::Waker;
use std::thread::JoinHandle;

use parking_lot::{Condvar, Mutex};

use super::jobs::Job;
use crate::encryption::Encryption;

/// A pool of threads. Its queue is bounded by the limits on writes and reads in flight.
///
/// If the pool has no threads, [`Workers::collect`] runs the jobs. Tests that drive the store step
/// by step thus still see jobs finish asynchronously, but in a reproducible order.
pub(super) struct Workers {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
    /// Jobs that were started and have not been collected.
    outstanding: usize,
}

struct Shared {
    queues: Mutex<Queues>,
    changed: Condvar,
    encryption: Encryption,
    /// Wakes the store's thread.
    waker: Waker,
}

#[derive(Default)]
struct Queues {
    waiting: VecDeque<Job>,
    finished: Vec<Job>,
    has_panicked: bool,
    is_stopping: bool,
}

impl Workers {
    pub(super) fn new(encryption: Encryption, waker: Waker) -> Self {
        let shared = Shared {
            queues: Mutex::default(),
            changed: Condvar::new(),
            encryption,
            waker,
        };
        Self {
            shared: Arc::new(shared),
            threads: Vec::new(),
            outstanding: 0,
        }
    }

    pub(super) fn spawn(&mut self, count: usize) -> io::Result<()> {
        for number in 0..count {
            let shared = Arc::clone(&self.shared);
            let builder = std::thread::Builder::new().name(format!("flash-work-{number}"));
            self.threads.push(builder.spawn(move || shared.serve())?);
        }
        Ok(())
    }

    pub(super) fn is_idle(&self) -> bool {
        self.outstanding == 0
    }

    pub(super) fn start(&mut self, job: Job) {
        self.outstanding += 1;
        let mut queues = self.shared.queues.lock();
        match job {
            // Reads go ahead of other jobs, because a caller is waiting and one block is quick.
            Job::CheckRead(_) => {
                let is_write = |job: &Job| !matches!(job, Job::CheckRead(_));
                let at = queues.waiting.iter().position(is_write);
                let at = at.unwrap_or(queues.waiting.len());
                queues.waiting.insert(at, job);
            }
            _ => queues.waiting.push_back(job),
        }
        drop(queues);
        self.shared.changed.notify_one();
        if self.threads.is_empty() {
            self.shared.waker.wake_by_ref();
        }
    }

    /// Returns the finished jobs.
    ///
    /// # Panics
    /// A job has panicked. [`Workers::stop`] still returns it.
    pub(super) fn collect(&mut self) -> Vec<Job> {
        if self.is_idle() {
            return Vec::new();
        }
        let mut queues = self.shared.queues.lock();
        assert!(!queues.has_panicked, "a worker of the flash store panicked");
        let mut jobs = std::mem::take(&mut queues.finished);
        if self.threads.is_empty() {
            jobs.extend(queues.waiting.drain(..));
            (jobs.iter_mut()).for_each(|job| job.run(&self.shared.encryption));
        }
        self.outstanding -= jobs.len();
        jobs
    }

    /// Ends the threads, and returns every job that was not collected, finished or not.
    pub(super) fn stop(&mut self) -> Vec<Job> {
        self.shared.queues.lock().is_stopping = true;
        self.shared.changed.notify_all();
        for thread in self.threads.drain(..) {
            // The thread catches its own panics, so the join cannot fail.
            let _ = thread.join();
        }
        let Queues {
            waiting, finished, ..
        } = &mut *self.shared.queues.lock();
        finished.drain(..).chain(waiting.drain(..)).collect()
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Shared {
    fn serve(&self) {
        while let Some(mut job) = self.next() {
            let outcome = catch_unwind(AssertUnwindSafe(|| job.run(&self.encryption)));
            let mut queues = self.queues.lock();
            queues.has_panicked |= outcome.is_err();
            queues.finished.push(job);
            let is_first = queues.finished.len() == 1;
            drop(queues);
            if is_first {
                self.waker.wake_by_ref();
            }
        }
    }

    fn next(&self) -> Option<Job> {
        let mut queues = self.queues.lock();
        while !queues.is_stopping {
            if let Some(job) = queues.waiting.pop_front() {
                return Some(job);
            }
            self.changed.wait(&mut queues);
        }
        None
    }
}
