//! The interface to the device, which takes many operations at a time and returns their
//! completions.

mod file;
mod threads;
mod uring;

use std::collections::VecDeque;
use std::io;
use std::ptr::NonNull;
use std::task::Waker;
use std::time::Duration;

pub use file::{DiskFile, open_file};
pub use threads::ThreadDisk;
pub use uring::UringDisk;

/// The medium of a store: a file, a block device, or a simulated disk that loses unsynced writes.
///
/// One thread owns a disk. The offsets, addresses and lengths of all reads and writes are whole
/// pages. An implementation must stop using the memory of its operations before its `drop` returns.
pub trait Disk: Send {
    /// Returns the disk's size in bytes.
    fn size_bytes(&self) -> u64;

    /// Starts as many operations from the front of the queue as the disk has room for, and leaves
    /// the rest.
    ///
    /// # Errors
    /// The whole disk has failed. The failure of one operation is reported in its completion.
    fn submit(&mut self, operations: &mut VecDeque<Operation>) -> io::Result<()>;

    /// Waits for a completion, a wake-up or the timeout, and appends finished operations to
    /// `completions`. Returns at once if the waker was called since the previous wait. A signal can
    /// also end the wait early.
    ///
    /// # Errors
    /// The whole disk has failed.
    fn wait(&mut self, timeout: Duration, completions: &mut Vec<Completion>) -> io::Result<()>;

    /// Returns a waker with which another thread can end a wait.
    fn waker(&self) -> Waker;
}

/// A range of memory that a disk reads into or writes from.
#[derive(Debug, Clone, Copy)]
pub struct Span {
    start: NonNull<u8>,
    bytes: usize,
}

// SAFETY: A span is only an address and a length. It is dereferenced only as part of an operation,
// whose creator keeps the memory valid; see `Operation::new`.
unsafe impl Send for Span {}

impl Span {
    /// Returns the span that covers `slice`, as the source of a write.
    #[must_use]
    pub fn of(slice: &[u8]) -> Self {
        Self {
            start: NonNull::from(slice).cast(),
            bytes: slice.len(),
        }
    }

    /// Returns the span that covers `slice`, as the destination of a read.
    #[must_use]
    pub fn of_mut(slice: &mut [u8]) -> Self {
        Self {
            start: NonNull::from(&mut *slice).cast(),
            bytes: slice.len(),
        }
    }

    /// Address of the first byte.
    #[must_use]
    pub fn start(&self) -> *mut u8 {
        self.start.as_ptr()
    }

    /// Returns the span's length in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn vector(&self) -> libc::iovec {
        libc::iovec {
            iov_base: self.start().cast(),
            iov_len: self.bytes,
        }
    }
}

/// What a disk is asked to do.
#[derive(Debug)]
pub enum Action {
    /// Reads from the disk into memory.
    Read {
        /// The byte offset on the disk.
        offset: u64,
        /// The memory to read into, whose length is that of the read.
        into: Span,
    },
    /// Writes pieces of memory to consecutive positions on the disk.
    Write {
        /// The byte offset on the disk.
        offset: u64,
        /// The memory to write, in at most 1,024 pieces.
        pieces: Vec<Span>,
    },
    /// Put all writes that have completed on stable storage.
    Sync,
}

/// One operation on a disk.
#[derive(Debug)]
pub struct Operation {
    token: u64,
    action: Action,
}

impl Operation {
    /// Creates an operation whose completion will carry `token`.
    ///
    /// # Safety
    /// The caller must keep every span of `action` valid and at the same address until the disk has
    /// returned the completion or has been dropped. Until then, nothing may modify the source of a
    /// write, and nothing may read or modify the destination of a read.
    #[must_use]
    pub unsafe fn new(token: u64, action: Action) -> Self {
        Self { token, action }
    }

    /// Returns the token that identifies the operation in its completion.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns the read, write or sync to perform.
    #[must_use]
    pub fn action(&self) -> &Action {
        &self.action
    }
}

/// The result of a finished operation.
#[derive(Debug)]
pub struct Completion {
    /// The operation's token.
    pub token: u64,
    /// `Ok` only if the whole operation succeeded.
    pub result: io::Result<()>,
}

fn whole(moved: usize, asked: usize) -> io::Result<()> {
    if moved == asked {
        return Ok(());
    }
    let text = format!("short I/O: {moved} of {asked} bytes were transferred");
    Err(io::Error::new(io::ErrorKind::UnexpectedEof, text))
}
