//! Wrappers of `epoll` and `eventfd`.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::time::{Duration, Instant};

use crate::ClientError;

/// The maximum number of events that one `epoll_wait` returns.
const EVENTS_MAX: usize = 64;
/// The token of the eventfd that wakes the poller.
const WAKE: u64 = u64::MAX;

/// What one descriptor is ready for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Readiness {
    pub token: u64,
    pub readable: bool,
    pub writable: bool,
    /// Whether the peer has closed its side, or the socket has an error.
    pub hung_up: bool,
}

/// An `eventfd`, which threads and event loops can wait on.
pub(crate) struct EventDescriptor {
    descriptor: OwnedFd,
}

/// Waits for many connections at once, edge-triggered. Any thread may add connections while one
/// thread waits.
pub(crate) struct Poller {
    descriptor: OwnedFd,
    wake: EventDescriptor,
}

fn owned(call: &'static str, result: libc::c_int) -> Result<OwnedFd, ClientError> {
    if result < 0 {
        let source = io::Error::last_os_error();
        return Err(ClientError::System { call, source });
    }
    // SAFETY: the kernel has just created this descriptor, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(result) })
}

impl EventDescriptor {
    pub(crate) fn new() -> Result<Self, ClientError> {
        // SAFETY: the call takes no pointers.
        let result = unsafe { libc::eventfd(0, libc::EFD_NONBLOCK | libc::EFD_CLOEXEC) };
        Ok(Self {
            descriptor: owned("eventfd", result)?,
        })
    }

    /// Makes the descriptor readable.
    pub(crate) fn set(&self) {
        let one = 1u64.to_ne_bytes();
        // SAFETY: the buffer is a local array of eight bytes. The write fails only if the counter
        // is full, in which case the descriptor is already readable.
        unsafe { libc::write(self.raw(), one.as_ptr().cast(), one.len()) };
    }

    /// Makes the descriptor unreadable until it is set again.
    pub(crate) fn clear(&self) {
        let mut count = [0u8; 8];
        // SAFETY: the buffer is a local array of eight bytes. A failure means that it was not set.
        unsafe { libc::read(self.raw(), count.as_mut_ptr().cast(), count.len()) };
    }

    pub(crate) fn raw(&self) -> RawFd {
        self.descriptor.as_raw_fd()
    }
}

impl Poller {
    pub(crate) fn new() -> Result<Self, ClientError> {
        // SAFETY: the call takes no pointers.
        let result = unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) };
        let poller = Self {
            descriptor: owned("epoll_create1", result)?,
            wake: EventDescriptor::new()?,
        };
        poller
            .control(poller.wake.raw(), WAKE, libc::EPOLLIN)
            .map_err(|source| ClientError::System {
                call: "epoll_ctl",
                source,
            })?;
        Ok(poller)
    }

    /// Watches a socket for input, output and hang-up, until its descriptor is closed.
    pub(crate) fn add(&self, descriptor: RawFd, token: u64) -> io::Result<()> {
        let events = libc::EPOLLIN | libc::EPOLLOUT | libc::EPOLLRDHUP | libc::EPOLLET;
        self.control(descriptor, token, events)
    }

    fn control(&self, descriptor: RawFd, token: u64, events: libc::c_int) -> io::Result<()> {
        let mut event = libc::epoll_event {
            events: events as u32,
            u64: token,
        };
        // SAFETY: `event` is a local variable that outlives the call.
        let result = unsafe {
            libc::epoll_ctl(
                self.descriptor.as_raw_fd(),
                libc::EPOLL_CTL_ADD,
                descriptor,
                &raw mut event,
            )
        };
        if result < 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(())
    }

    /// Interrupts another thread's `wait`.
    pub(crate) fn wake(&self) {
        self.wake.set();
    }

    /// Waits for a ready descriptor, a wake-up, a signal or `until`. It first polls without
    /// blocking for up to `spin`, and returns the time that it spent spinning.
    pub(crate) fn wait(
        &self,
        spin: Duration,
        until: Instant,
        ready: &mut Vec<Readiness>,
    ) -> Duration {
        ready.clear();
        let began = Instant::now();
        let (mut now, spin_until) = (began, began + spin);
        while now < spin_until {
            if self.poll(0, ready) {
                return now - began;
            }
            // Yield, because a local data node may be waiting for this core.
            std::thread::yield_now();
            now = Instant::now();
        }
        let left = until.saturating_duration_since(now);
        // Round up, so that less than a millisecond left does not become a busy loop.
        let timeout_ms = left.as_micros().div_ceil(1000).min(60_000) as libc::c_int;
        self.poll(timeout_ms, ready);
        now - began
    }

    /// Polls once and appends the ready descriptors. Returns false if the timeout expired.
    pub(crate) fn poll(&self, timeout_ms: libc::c_int, ready: &mut Vec<Readiness>) -> bool {
        let mut events = [libc::epoll_event { events: 0, u64: 0 }; EVENTS_MAX];
        // SAFETY: `events` is a local array of the given length. The call fails only if a signal
        // interrupts it, which just ends the wait early.
        let count = unsafe {
            libc::epoll_wait(
                self.descriptor.as_raw_fd(),
                events.as_mut_ptr(),
                EVENTS_MAX as libc::c_int,
                timeout_ms,
            )
        };
        for event in events.iter().take(count.max(0) as usize) {
            let token = event.u64;
            if token == WAKE {
                self.wake.clear();
                continue;
            }
            let bits = event.events as libc::c_int;
            let hung_up = bits & (libc::EPOLLERR | libc::EPOLLHUP | libc::EPOLLRDHUP) != 0;
            ready.push(Readiness {
                token,
                readable: hung_up || bits & libc::EPOLLIN != 0,
                writable: hung_up || bits & libc::EPOLLOUT != 0,
                hung_up,
            });
        }
        count != 0
    }
}
