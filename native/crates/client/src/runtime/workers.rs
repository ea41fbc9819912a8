//! Worker threads, which let one thread spread the bytes that it has to touch over several cores.
//!
//! Invariants:
//! - A worker runs a task only while the task's owner is inside [`Workers::share`]. Whatever keeps
//!   memory valid for the owner, such as the client's lock, therefore covers the workers too.
//! - The owner works too, and waits only for items that a worker has begun. A task thus completes
//!   even if no worker ever runs.
//! - Workers never take the client's lock. They start on demand, and end when the client closes.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
// The condition variable of `holdfast_sync` would delay wake-ups until the client's lock is free.
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, RwLock};
use std::thread;

use super::signals::block_signals;

/// The least bytes for each thread of a task. Fewer are done before a worker has woken up.
const SHARE_BYTES_MIN: usize = 512 << 10;

type Body<'a> = &'a (dyn Fn() + Sync);

pub(crate) struct Workers {
    /// The most threads that work on one task, including its owner.
    threads: usize,
    queue: Mutex<Queue>,
    has_task: Condvar,
}

#[derive(Default)]
struct Queue {
    /// One entry for each worker that a task can use.
    tasks: VecDeque<Arc<Task>>,
    started: usize,
    idle: usize,
    /// How often a worker has taken a task.
    turns: u64,
    is_closed: bool,
}

struct Task {
    /// Workers hold the read lock while they run the body, and the owner removes it when it leaves.
    body: RwLock<Option<Body<'static>>>,
    has_panicked: AtomicBool,
}

/// Withdraws a task when its owner returns or unwinds, and waits for the workers that run it.
struct Withdrawal<'a>(&'a Workers, &'a Arc<Task>);

impl Workers {
    pub(crate) fn new(threads: usize) -> Arc<Self> {
        Arc::new(Self {
            threads,
            queue: Mutex::default(),
            has_task: Condvar::new(),
        })
    }

    pub(crate) fn threads(&self) -> usize {
        self.threads
    }

    /// Runs `work` on this thread, and on as many workers as `bytes` bytes in all are worth. Each
    /// item goes to one of them. Returns when all are done.
    pub(crate) fn share<T>(
        self: &Arc<Self>,
        bytes: usize,
        mut items: impl ExactSizeIterator<Item = T> + Send,
        work: impl Fn(&mut dyn Iterator<Item = T>) + Sync,
    ) {
        let threads = self.threads.min(items.len()).min(bytes / SHARE_BYTES_MIN);
        if threads < 2 {
            return work(&mut items);
        }
        let items = Mutex::new(items);
        self.run(threads - 1, &|| {
            work(&mut std::iter::from_fn(|| lock(&items).next()));
        });
    }

    /// Returns `compute` of each number below `count`, which touches `bytes_each` bytes for each.
    pub(crate) fn map<T: Clone + Default + Send>(
        self: &Arc<Self>,
        count: usize,
        bytes_each: usize,
        compute: impl Fn(usize) -> T + Sync,
    ) -> Vec<T> {
        let mut results = vec![T::default(); count];
        let places = results.iter_mut().enumerate();
        self.share(count * bytes_each, places, |places| {
            places.for_each(|(number, result)| *result = compute(number));
        });
        results
    }

    fn run(self: &Arc<Self>, workers: usize, body: Body<'_>) {
        // SAFETY: the withdrawal takes the reference out of the task, and waits for those who use
        // it, before this function returns or unwinds.
        let erased = unsafe { std::mem::transmute::<Body<'_>, Body<'static>>(body) };
        let task = Arc::new(Task {
            body: RwLock::new(Some(erased)),
            has_panicked: AtomicBool::new(false),
        });
        let withdrawal = Withdrawal(self, &task);
        self.offer(&task, workers);
        body();
        drop(withdrawal);
        let has_panicked = task.has_panicked.load(Ordering::Relaxed);
        assert!(!has_panicked, "a worker thread panicked");
    }

    fn offer(self: &Arc<Self>, task: &Arc<Task>, workers: usize) {
        let mut queue = lock(&self.queue);
        if queue.is_closed {
            return;
        }
        (queue.tasks).extend(std::iter::repeat_n(task, workers).cloned());
        let lacking = queue.tasks.len().saturating_sub(queue.idle);
        for _ in 0..lacking.min(self.threads - 1 - queue.started) {
            let this = Arc::clone(self);
            let builder = thread::Builder::new().name("holdfast-worker".to_owned());
            // If the thread cannot start, the owner does its part, and the next task tries again.
            queue.started += usize::from(builder.spawn(move || this.serve()).is_ok());
        }
        let woken = workers.min(queue.idle);
        drop(queue);
        (0..woken).for_each(|_| self.has_task.notify_one());
    }

    fn serve(&self) {
        block_signals();
        while let Some(task) = self.next_task() {
            let body = task.body.read().unwrap_or_else(PoisonError::into_inner);
            if body.is_some_and(|body| catch_unwind(AssertUnwindSafe(body)).is_err()) {
                task.has_panicked.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Waits for a task. Returns `None` once the client is closed.
    fn next_task(&self) -> Option<Arc<Task>> {
        let mut queue = lock(&self.queue);
        queue.idle += 1;
        let must_wait = |queue: &mut Queue| queue.tasks.is_empty() && !queue.is_closed;
        let woken = self.has_task.wait_while(queue, must_wait);
        let mut queue = woken.unwrap_or_else(PoisonError::into_inner);
        queue.idle -= 1;
        let task = queue.tasks.pop_front()?;
        queue.turns += 1;
        Some(task)
    }

    pub(crate) fn close(&self) {
        lock(&self.queue).is_closed = true;
        self.has_task.notify_all();
    }

    pub(crate) fn stats(&self) -> [(&'static str, u64); 2] {
        let queue = lock(&self.queue);
        [
            ("worker_threads", queue.started as u64),
            ("worker_turns", queue.turns),
        ]
    }
}

impl Drop for Withdrawal<'_> {
    fn drop(&mut self) {
        let Self(workers, task) = self;
        (lock(&workers.queue).tasks).retain(|it| !Arc::ptr_eq(it, task));
        *task.body.write().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn all_threads_work_at_once_and_every_item_is_done_once() {
        let (workers, all_four) = (Workers::new(4), Barrier::new(4));
        for _ in 0..50 {
            let doubled = workers.map(4, SHARE_BYTES_MIN, |number| {
                all_four.wait();
                2 * number
            });
            assert_eq!(doubled, [0, 2, 4, 6]);
        }
        assert_eq!(workers.stats()[0], ("worker_threads", 3));
        workers.close();
    }

    #[test]
    fn small_tasks_and_those_of_a_closed_client_stay_on_their_thread() {
        let workers = Workers::new(4);
        assert_eq!(workers.map(3, 64 << 10, |number| number), [0, 1, 2]);
        workers.close();
        assert_eq!(workers.map(3, 64 << 20, |number| number), [0, 1, 2]);
        assert_eq!(workers.stats()[0], ("worker_threads", 0));
    }

    #[test]
    #[should_panic(expected = "a worker thread panicked")]
    fn a_workers_panic_reaches_the_owner() {
        let (owner, both) = (thread::current().id(), Barrier::new(2));
        Workers::new(2).map(2, SHARE_BYTES_MIN, |_| {
            both.wait();
            assert_eq!(thread::current().id(), owner);
        });
    }
}
