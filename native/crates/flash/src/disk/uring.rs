use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::task::{Wake, Waker};
use std::time::Duration;

use io_uring::types::{Fd, Fixed, FsyncFlags, SubmitArgs, Timespec};
use io_uring::{IoUring, opcode, squeue};

use super::{Action, Completion, Disk, Operation, open_file, whole};
use crate::FlashError;

/// The token of the read on the waker's eventfd.
const WAKE_TOKEN: u64 = u64::MAX;
/// The index of the disk's file among the files that are registered with the ring.
const FILE: Fixed = Fixed(0);

/// A file or block device behind io_uring: one ring, used by the thread that owns the disk.
pub struct UringDisk {
    ring: IoUring,
    /// The operations in flight, indexed by the user data of their completions.
    flights: Vec<Option<Flight>>,
    vacant: Vec<usize>,
    event: Arc<Event>,
    /// The buffer for the read on the eventfd. It is boxed so that its address is stable.
    woken: Box<u64>,
    size_bytes: u64,
    _file: File,
}

struct Flight {
    token: u64,
    bytes: usize,
    _vectors: Vec<libc::iovec>,
    /// The submission, which is repeated if the kernel returns `EAGAIN` or `EINTR`.
    entry: squeue::Entry,
    tries: u32,
}

/// The most attempts of an operation that keeps failing with a transient error.
const TRIES_MAX: u32 = 100;

/// Returns whether an error is transient.
fn is_passing(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EINTR | libc::EBUSY | libc::EAGAIN)
    )
}

// SAFETY: Only the raw pointers in the I/O vectors are not `Send`. The contract of `Operation::new`
// keeps their memory valid on any thread, and the ring is not tied to the thread that created it.
unsafe impl Send for UringDisk {}

struct Event(OwnedFd);

impl Wake for Event {
    fn wake(self: Arc<Self>) {
        let one = 1u64.to_ne_bytes();
        // SAFETY: The eventfd is open, and `one` is valid for eight bytes. The write can fail only
        // if the counter is full, and a full counter ends the wait anyway.
        unsafe { libc::write(self.0.as_raw_fd(), one.as_ptr().cast(), one.len()) };
    }
}

impl UringDisk {
    /// Opens `path` (see [`open_file`]) with a ring for about `operations_max` operations.
    ///
    /// # Errors
    /// Fails like [`open_file`], or if the kernel's io_uring is forbidden or too old
    /// ([`super::ThreadDisk`] works then).
    pub fn open(path: &Path, bytes: u64, operations_max: u32) -> Result<Self, FlashError> {
        let opened = open_file(path, bytes)?;
        let refused = |source| FlashError::Ring { source };
        let entries = operations_max.clamp(2, 4096).next_power_of_two();
        let ring = IoUring::builder()
            .setup_cqsize(entries * 2)
            .build(entries)
            .map_err(refused)?;
        // `wait` passes a timeout, which needs Linux 5.11. All else that is used here is older.
        if !ring.params().is_feature_ext_arg() {
            return Err(refused(io::ErrorKind::Unsupported.into()));
        }
        ring.submitter()
            .register_files(&[opened.file.as_raw_fd()])
            .map_err(refused)?;
        // SAFETY: `eventfd` takes no pointers and has no preconditions.
        let event = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC) };
        if event < 0 {
            return Err(refused(io::Error::last_os_error()));
        }
        // SAFETY: `eventfd` has just returned this descriptor, so nothing else owns it.
        let event = Arc::new(Event(unsafe { OwnedFd::from_raw_fd(event) }));
        let count = entries as usize - 1;
        let mut disk = Self {
            ring,
            flights: (0..count).map(|_| None).collect(),
            vacant: (0..count).rev().collect(),
            event,
            woken: Box::new(0),
            size_bytes: opened.size_bytes,
            _file: opened.file,
        };
        disk.listen().map_err(refused)?;
        Ok(disk)
    }

    /// Queues a read on the eventfd, which completes when the waker is called.
    fn listen(&mut self) -> io::Result<()> {
        let into = (&raw mut *self.woken).cast::<u8>();
        let read = opcode::Read::new(Fd(self.event.0.as_raw_fd()), into, 8)
            .build()
            .user_data(WAKE_TOKEN);
        // SAFETY: `woken` and the eventfd outlive the read, because `drop` waits for its
        // completion.
        unsafe { self.push(&read) }
    }

    /// Adds an entry to the submission queue.
    ///
    /// # Safety
    /// Every buffer and descriptor that `entry` refers to must stay valid until the entry
    /// completes.
    unsafe fn push(&mut self, entry: &squeue::Entry) -> io::Result<()> {
        // SAFETY: The caller keeps the entry's buffers and descriptors valid until it completes.
        while unsafe { self.ring.submission().push(entry) }.is_err() {
            match self.ring.submit() {
                Err(error) if !is_passing(&error) => return Err(error),
                _ => std::thread::yield_now(),
            }
        }
        Ok(())
    }

    fn begin(&mut self, place: usize, operation: Operation) -> io::Result<()> {
        let (mut bytes, mut vectors) = (0, Vec::new());
        let entry = match operation.action {
            Action::Read { offset, into } => {
                bytes = into.bytes();
                opcode::Read::new(FILE, into.start(), into.bytes() as u32)
                    .offset(offset)
                    .build()
            }
            Action::Write { offset, pieces } => {
                bytes = pieces.iter().map(super::Span::bytes).sum();
                vectors = pieces.iter().map(super::Span::vector).collect();
                opcode::Writev::new(FILE, vectors.as_ptr(), pieces.len() as u32)
                    .offset(offset)
                    .build()
            }
            Action::Sync => opcode::Fsync::new(FILE).flags(FsyncFlags::DATASYNC).build(),
        };
        let entry = entry.user_data(place as u64);
        // The vectors are on the heap, so their address does not change when the `Flight` moves.
        self.flights[place] = Some(Flight {
            token: operation.token,
            bytes,
            _vectors: vectors,
            entry: entry.clone(),
            tries: 1,
        });
        // SAFETY: `flights` keeps the vectors until the completion, and the contract of
        // `Operation::new` keeps the memory that they describe.
        unsafe { self.push(&entry) }
    }

    /// Collects completions, and returns whether the waker was called. Operations that failed with
    /// a transient error are added to `again`.
    fn reap(&mut self, completions: &mut Vec<Completion>, again: &mut Vec<squeue::Entry>) -> bool {
        let mut woken = false;
        for entry in self.ring.completion() {
            if entry.user_data() == WAKE_TOKEN {
                woken = true;
                continue;
            }
            let place = entry.user_data() as usize;
            if matches!(-entry.result(), libc::EAGAIN | libc::EINTR)
                && let Some(flight) = &mut self.flights[place]
                && flight.tries < TRIES_MAX
            {
                flight.tries += 1;
                again.push(flight.entry.clone());
                continue;
            }
            let flight = self.flights[place]
                .take()
                .expect("the kernel completes what it was given, once");
            self.vacant.push(place);
            let result = match entry.result() {
                moved if moved >= 0 => whole(moved as usize, flight.bytes),
                code => Err(io::Error::from_raw_os_error(-code)),
            };
            completions.push(Completion {
                token: flight.token,
                result,
            });
        }
        woken
    }
}

impl Disk for UringDisk {
    fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    fn submit(&mut self, operations: &mut VecDeque<Operation>) -> io::Result<()> {
        while !operations.is_empty() {
            let Some(place) = self.vacant.pop() else {
                break;
            };
            if let Some(operation) = operations.pop_front() {
                self.begin(place, operation)?;
            }
        }
        match self.ring.submit() {
            // After a transient error the entries stay in the queue, and the next call submits
            // them.
            Err(error) if !is_passing(&error) => Err(error),
            _ => Ok(()),
        }
    }

    fn wait(&mut self, timeout: Duration, completions: &mut Vec<Completion>) -> io::Result<()> {
        let timespec = Timespec::from(timeout);
        let arguments = SubmitArgs::new().timespec(&timespec);
        match self.ring.submitter().submit_with_args(1, &arguments) {
            Ok(_) => {}
            Err(error) if error.raw_os_error() == Some(libc::ETIME) || is_passing(&error) => {}
            Err(error) => return Err(error),
        }
        let mut again = Vec::new();
        if self.reap(completions, &mut again) {
            self.listen()?;
        }
        for entry in again {
            // SAFETY: The operation's completion has not been returned, so its vectors are still in
            // `flights` and the contract of `Operation::new` still holds.
            unsafe { self.push(&entry)? };
        }
        Ok(())
    }

    fn waker(&self) -> Waker {
        Waker::from(Arc::clone(&self.event))
    }
}

impl Drop for UringDisk {
    /// Waits until the kernel has finished every operation, and so uses none of their memory.
    fn drop(&mut self) {
        let mut completions = Vec::new();
        Arc::clone(&self.event).wake();
        let mut listening = true;
        while listening || self.flights.iter().any(Option::is_some) {
            match self.ring.submit_and_wait(1) {
                // The kernel may still write to memory that is about to be freed, and there is no
                // way to wait for it. Aborting is the only safe choice.
                Err(error) if !is_passing(&error) => std::process::abort(),
                _ => {}
            }
            // Operations that fail with a transient error are not retried any more.
            for flight in self.flights.iter_mut().flatten() {
                flight.tries = TRIES_MAX;
            }
            listening &= !self.reap(&mut completions, &mut Vec::new());
        }
    }
}
