use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::ptr::{self, NonNull};
use std::sync::Arc;

use crate::ffi::{CompChannel, Cq, Wc};
use crate::{Domain, VerbsError};

/// Completions taken by one call.
const BATCH: usize = 32;
/// The bit that marks the ids of receives, because a failed completion has no valid opcode.
pub(crate) const RECEIVE_ID: u64 = 1 << 63;
const WC_FLUSHED: u32 = 5;

/// The outcome that a completion reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Done {
    /// A work request on the send queue has succeeded, and so have all earlier ones.
    Work,
    /// A message of this many bytes has arrived.
    Received(u32),
    /// A receive failed with this status, for example for a message too large. Its slot is free.
    NotReceived(u32),
    /// The work request was flushed, because the queue pair was already in the error state.
    Dropped,
    /// The work request failed with this libibverbs status, and the queue pair has failed with it.
    Failed(u32),
}

/// The completion of one work request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Completion {
    /// The id of the work request, or the slot of a receive.
    pub id: u64,
    /// The number of the queue pair.
    pub queue_pair: u32,
    /// The outcome of the work request.
    pub done: Done,
}

/// A completion queue for several queue pairs, with a pollable file descriptor for its events.
#[derive(Debug)]
pub struct CompletionQueue {
    pub(crate) queue: NonNull<Cq>,
    channel: Channel,
    /// The number of unacknowledged events. Acknowledging takes a lock, so it is left to `drop`.
    taken: u32,
}

#[derive(Debug)]
struct Channel {
    channel: NonNull<CompChannel>,
    domain: Arc<Domain>,
}

// SAFETY: only one thread uses it at a time, and libibverbs does not tie it to a thread.
unsafe impl Send for CompletionQueue {}

impl CompletionQueue {
    /// Creates a queue for `entries` unpolled completions. An overflow loses completions and is
    /// fatal, so the caller must limit the work requests of the queue pairs that use it.
    ///
    /// # Errors
    /// [`VerbsError::Call`].
    pub fn new(domain: &Arc<Domain>, entries: u32) -> Result<Self, VerbsError> {
        let device = &domain.device;
        // SAFETY: the device context is open.
        let channel = unsafe { (device.library.ibv_create_comp_channel)(device.context.as_ptr()) };
        let channel = Channel {
            channel: device.checked("ibv_create_comp_channel", channel)?,
            domain: Arc::clone(domain),
        };
        // SAFETY: the channel owns this file descriptor, which is open.
        unsafe {
            let descriptor = channel.descriptor();
            let flags = libc::fcntl(descriptor, libc::F_GETFL);
            libc::fcntl(descriptor, libc::F_SETFL, flags | libc::O_NONBLOCK);
        }
        // SAFETY: context and channel are open and stay so for as long as this queue lives.
        let queue = unsafe {
            (device.library.ibv_create_cq)(
                device.context.as_ptr(),
                entries.min(i32::MAX as u32) as i32,
                ptr::null_mut(),
                channel.channel.as_ptr(),
                0,
            )
        };
        let mut queue = Self {
            queue: device.checked("ibv_create_cq", queue)?,
            channel,
            taken: 0,
        };
        queue.arm()?;
        Ok(queue)
    }

    /// Makes the file descriptor readable at the next completion. Earlier completions raise no
    /// event, so the caller must poll the queue once more afterwards.
    ///
    /// # Errors
    /// [`VerbsError::Call`].
    pub fn arm(&mut self) -> Result<(), VerbsError> {
        let device = &self.channel.domain.device;
        // SAFETY: a queue that this value owns.
        let result = unsafe {
            let request = (*(*self.queue.as_ptr()).context).ops.req_notify_cq;
            request(self.queue.as_ptr(), 0)
        };
        device.check("ibv_req_notify_cq", result)
    }

    /// Consumes one event from the file descriptor. Returns false if there was none.
    pub fn take_event(&mut self) -> bool {
        let library = self.channel.domain.device.library;
        let (mut queue, mut context) = (ptr::null_mut(), ptr::null_mut());
        // SAFETY: a channel that this value owns, which does not block, and pointers of this frame.
        let result = unsafe {
            let channel = self.channel.channel.as_ptr();
            (library.ibv_get_cq_event)(channel, &raw mut queue, &raw mut context)
        };
        self.taken += u32::from(result == 0);
        result == 0
    }

    /// Appends up to 32 completions, and returns whether the queue may hold more of them.
    ///
    /// # Errors
    /// The device has failed.
    pub fn poll(&mut self, completions: &mut Vec<Completion>) -> io::Result<bool> {
        let mut entries = [Wc::default(); BATCH];
        // SAFETY: this value owns the queue, and `entries` has room for `BATCH` completions.
        let count = unsafe {
            let poll = (*(*self.queue.as_ptr()).context).ops.poll_cq;
            poll(self.queue.as_ptr(), BATCH as i32, entries.as_mut_ptr())
        };
        let count = usize::try_from(count)
            .map_err(|_| io::Error::other("the completion queue of an RDMA device has failed"))?;
        completions.extend(entries[..count].iter().map(|entry| Completion {
            id: entry.wr_id & !RECEIVE_ID,
            queue_pair: entry.qp_num,
            done: match entry.status {
                0 if entry.wr_id & RECEIVE_ID != 0 => Done::Received(entry.byte_len),
                status if entry.wr_id & RECEIVE_ID != 0 => Done::NotReceived(status),
                0 => Done::Work,
                WC_FLUSHED => Done::Dropped,
                status => Done::Failed(status),
            },
        }));
        Ok(count == BATCH)
    }
}

impl AsRawFd for CompletionQueue {
    fn as_raw_fd(&self) -> RawFd {
        self.channel.descriptor()
    }
}

impl Drop for CompletionQueue {
    fn drop(&mut self) {
        let library = self.channel.domain.device.library;
        // SAFETY: this value owns the queue. Its queue pairs must be dropped first; otherwise the
        // library refuses, and the queue leaks. Events are acknowledged first, because
        // `ibv_destroy_cq` would wait for them forever.
        unsafe {
            (library.ibv_ack_cq_events)(self.queue.as_ptr(), self.taken);
            (library.ibv_destroy_cq)(self.queue.as_ptr());
        }
    }
}

impl Channel {
    fn descriptor(&self) -> RawFd {
        // SAFETY: the channel is open for as long as this value lives.
        unsafe { self.channel.as_ref().fd }
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        let library = self.domain.device.library;
        // SAFETY: `CompletionQueue::drop` has destroyed the only queue that used this channel.
        unsafe { (library.ibv_destroy_comp_channel)(self.channel.as_ptr()) };
    }
}
