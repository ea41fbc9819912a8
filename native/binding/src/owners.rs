//! Python objects that keep a region's memory alive. A region may be dropped on a thread without
//! the GIL, so its Python object is queued here until a thread with the GIL releases it.

use std::mem;
use std::ptr;
use std::sync::atomic::{AtomicPtr, Ordering};

use pyo3::ffi;
use pyo3::prelude::*;

/// The queued objects, newest first. The list is lock-free: if the process forked while another
/// thread held a lock, the child could never acquire that lock.
static LEFT_BEHIND: AtomicPtr<Left> = AtomicPtr::new(ptr::null_mut());

struct Left {
    kept: Py<PyAny>,
    next: *mut Left,
}

// This declaration permits unwinding, which `let_go` needs. The one in `pyo3::ffi` forbids it.
unsafe extern "C-unwind" {
    fn Py_DecRef(object: *mut ffi::PyObject);
}

/// Keeps memory alive by holding a Python object. Dropping an `Owner` queues the object for
/// `release_left_behind`.
pub struct Owner {
    kept: Option<Py<PyAny>>,
}

impl Owner {
    /// Creates an owner of memory that stays valid as long as `kept` lives.
    pub fn new(kept: Py<PyAny>) -> Self {
        Self { kept: Some(kept) }
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        let Some(kept) = self.kept.take() else {
            return;
        };
        let next = ptr::null_mut();
        let left = Box::into_raw(Box::new(Left { kept, next }));
        let mut head = LEFT_BEHIND.load(Ordering::Relaxed);
        loop {
            // SAFETY: no other thread can reach `left` until it becomes the head of the list.
            unsafe { (*left).next = head };
            match LEFT_BEHIND.compare_exchange_weak(
                head,
                left,
                Ordering::Release,
                Ordering::Relaxed,
            ) {
                Ok(_) => return,
                Err(now) => head = now,
            }
        }
    }
}

/// Releases the objects of dropped owners. The caller must hold no lock of this library, because
/// the objects' finalizers and other Python threads may run during the call.
pub fn release_left_behind(py: Python<'_>) {
    if LEFT_BEHIND.load(Ordering::Relaxed).is_null() {
        return;
    }
    let mut head = oldest_first(LEFT_BEHIND.swap(ptr::null_mut(), Ordering::Acquire));
    while !head.is_null() {
        // SAFETY: the swap gave this thread the whole list, and each element came from a `Box`.
        let left = unsafe { Box::from_raw(head) };
        head = left.next;
        let_go(py, left.kept);
    }
}

/// Reverses the list. Objects must be released in the order in which they were dropped, because an
/// earlier one may depend on a later one, as an RDMA registration depends on its memory.
fn oldest_first(mut newest: *mut Left) -> *mut Left {
    let mut head = ptr::null_mut();
    while !newest.is_null() {
        // SAFETY: this thread owns the whole list.
        let next = unsafe { std::mem::replace(&mut (*newest).next, head) };
        head = newest;
        newest = next;
    }
    head
}

/// Drops a reference, and survives a concurrent shutdown of the interpreter.
///
/// CPython releases the GIL to unmap memory. If it shuts down meanwhile, versions before 3.14 call
/// `pthread_exit`, whose unwinding aborts the process at Rust's `catch_unwind`. The guard prevents
/// that by parking the thread forever, as CPython 3.14 does.
fn let_go(_py: Python<'_>, kept: Py<PyAny>) {
    let guard = WaitsForTheEnd;
    // SAFETY: this thread holds the GIL, and gives up its own reference.
    unsafe { Py_DecRef(kept.into_ptr()) };
    mem::forget(guard);
}

/// A guard that parks the thread forever if it is dropped, which happens only during unwinding.
struct WaitsForTheEnd;

impl Drop for WaitsForTheEnd {
    fn drop(&mut self) {
        loop {
            std::thread::park();
        }
    }
}
