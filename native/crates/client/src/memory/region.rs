//! A range of the caller's memory, with its use count and RDMA registrations.
//!
//! Invariants:
//! - A closing region accepts no new operation, even if the close has timed out.
//! - A close releases the memory only after all operations and RDMA registrations have ended.
//! - A forked child never ends the registrations of its parent.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use holdfast_sync::{Condvar, Mutex, MutexGuard};

use crate::ClientError;
use crate::runtime::fork::ForkGuard;

/// The next region number. Numbers are unique in the process, so connections cannot confuse them.
static NEXT_REGION: AtomicU64 = AtomicU64::new(1);

/// Memory of this process that blocks are read from and written to.
pub struct Region {
    number: u64,
    address: usize,
    nbytes: usize,
    readonly: bool,
    on_device: bool,
    is_transient: AtomicBool,
    /// The memory file behind the region, and the offset of the region in it.
    descriptor: Option<(OwnedFd, u64)>,
    /// The region's registrations with local RDMA devices.
    registrations: Mutex<Vec<Registration>>,
    /// Makes deregistration run once. A concurrent `close` waits for it to finish.
    deregistered: Once,
    /// The devices that refused to register the region, each with the time of the next attempt.
    refused: Mutex<Vec<(u64, Instant)>>,
    uses: Mutex<Uses>,
    quiet: Condvar,
    /// Detects a forked child, which must not wait for a lock that a parent's thread may have held.
    fork: ForkGuard,
}

/// A callback that ends an RDMA registration. Calling it deregisters synchronously. Dropping it
/// deregisters a little later, without blocking.
pub type Deregister = Box<dyn FnOnce() + Send>;
/// An RDMA registration: its protection domain, its remote key, and the callback that ends it.
type Registration = (u64, u32, Deregister);

struct Uses {
    operations: usize,
    /// How many of `operations` are RDMA registrations in progress.
    pinning: usize,
    closing: bool,
    owner: Option<Box<dyn Send>>,
}

impl Region {
    /// Creates a region of `nbytes` bytes at `address`, which `owner` keeps alive. If the memory is
    /// a mapping of a file, `descriptor` gives the file and the region's offset in it.
    ///
    /// # Safety
    /// Until `owner` is dropped the memory must stay mapped, and stay writable unless `readonly`.
    #[must_use]
    pub unsafe fn new(
        address: usize,
        nbytes: usize,
        readonly: bool,
        owner: Box<dyn Send>,
        descriptor: Option<(OwnedFd, u64)>,
    ) -> Self {
        Self {
            number: NEXT_REGION.fetch_add(1, Ordering::Relaxed),
            address,
            nbytes,
            readonly,
            on_device: false,
            is_transient: AtomicBool::new(false),
            descriptor,
            registrations: Mutex::default(),
            deregistered: Once::new(),
            refused: Mutex::default(),
            uses: Mutex::new(Uses {
                operations: 0,
                pinning: 0,
                closing: false,
                owner: Some(owner),
            }),
            quiet: Condvar::new(),
            fork: ForkGuard::new(),
        }
    }

    /// Creates a region of GPU memory, which only RDMA devices access. Without RDMA, its keys end
    /// as unreachable. The caller computes and verifies the checksums (see
    /// [`crate::Segments::device_checksums`]).
    ///
    /// # Safety
    /// Until `owner` is dropped the memory must stay allocated.
    #[must_use]
    pub unsafe fn on_device(
        address: usize,
        nbytes: usize,
        readonly: bool,
        owner: Box<dyn Send>,
    ) -> Self {
        // SAFETY: the CPU never reads or writes a region that is marked `on_device`.
        let mut region = unsafe { Self::new(address, nbytes, readonly, owner, None) };
        region.on_device = true;
        region
    }

    /// Marks the region as used for one call only, so that it is never registered for RDMA.
    pub fn mark_transient(&self) {
        self.is_transient.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_on_device(&self) -> bool {
        self.on_device
    }

    /// Returns the address of the first byte.
    #[must_use]
    pub fn address(&self) -> usize {
        self.address
    }

    /// Returns the size in bytes.
    #[must_use]
    pub fn nbytes(&self) -> usize {
        self.nbytes
    }

    /// Whether the region is read-only, so that a get cannot use it.
    #[must_use]
    pub fn readonly(&self) -> bool {
        self.readonly
    }

    /// Whether the region has been closed and has released its memory.
    #[must_use]
    pub fn closed(&self) -> bool {
        self.lock().is_some_and(|uses| uses.owner.is_none())
    }

    /// Locks `uses`. A forked child only tries, because a lock held at the fork is never released.
    fn lock(&self) -> Option<MutexGuard<'_, Uses>> {
        match self.fork.forked() {
            true => self.uses.try_lock(),
            false => Some(self.uses.lock()),
        }
    }

    /// Rejects new operations, waits for the running ones, and releases the memory. Returns false
    /// if some still run at `deadline`. New operations stay rejected, and `close` can be retried.
    ///
    /// A forked child never waits, because the parent's operations never end there. It returns
    /// false if any were running at the fork, or if a thread held the lock at the fork.
    pub fn close(&self, deadline: Instant) -> bool {
        let Some(mut uses) = self.lock() else {
            return false;
        };
        uses.closing = true;
        while uses.operations > 0 {
            if self.fork.forked() {
                return false;
            }
            if self.quiet.wait_until(&mut uses, deadline).timed_out() && uses.operations > 0 {
                return false;
            }
        }
        // Deregister before the memory can be reused. A forked child owns no registrations.
        if !self.fork.forked() {
            MutexGuard::unlocked(&mut uses, || {
                self.deregistered.call_once(|| self.deregister())
            });
        }
        let owner = uses.owner.take();
        drop(uses);
        drop(owner);
        true
    }

    fn deregister(&self) {
        let registrations = std::mem::take(&mut *self.registrations.lock());
        registrations.into_iter().for_each(|(.., end)| end());
    }

    /// Counts one operation that uses the memory.
    pub(crate) fn acquire(&self) -> Result<(), ClientError> {
        self.fork.check()?;
        let mut uses = self.uses.lock();
        if uses.closing {
            return Err(ClientError::Closed { what: "region" });
        }
        uses.operations += 1;
        Ok(())
    }

    /// Ends a use that [`Region::acquire`] began. The operation must be done with the memory.
    pub(crate) fn release(&self) {
        let mut uses = self.uses.lock();
        assert!(uses.operations > 0, "a region was released twice");
        uses.operations -= 1;
        if uses.operations == 0 {
            self.quiet.notify_all();
        }
    }

    /// Counts an RDMA registration as a use of the region. Returns false if the region is closing.
    pub(crate) fn begin_pinning(&self) -> bool {
        let mut uses = self.uses.lock();
        if !uses.closing {
            uses.operations += 1;
            uses.pinning += 1;
        }
        !uses.closing
    }

    /// Ends what [`Region::begin_pinning`] began.
    pub(crate) fn end_pinning(&self) {
        // Release first, so that a thread that sees `pinning` at 0 can close the region at once.
        self.release();
        self.uses.lock().pinning -= 1;
    }

    /// Whether an RDMA device is registering the region, which cannot be interrupted.
    #[must_use]
    pub fn is_pinning(&self) -> bool {
        self.lock().is_some_and(|uses| uses.pinning > 0)
    }

    /// Returns the region's RDMA remote key in a protection domain, if it is registered there.
    pub(crate) fn remote_key(&self, domain: u64) -> Option<u32> {
        let registrations = self.registrations.lock();
        let found = registrations.iter().find(|(known, ..)| *known == domain);
        found.map(|(_, key, _)| *key)
    }

    /// Records the region's registration in a protection domain.
    pub(crate) fn set_remote_key(&self, domain: u64, key: u32, deregister: Deregister) {
        self.registrations.lock().push((domain, key, deregister));
    }

    /// Records that a device refused to register the region. It is not asked again before `until`.
    pub(crate) fn set_refused(&self, domain: u64, until: Instant) {
        let mut refused = self.refused.lock();
        refused.retain(|(known, _)| *known != domain);
        refused.push((domain, until));
    }

    /// Whether the region cannot use this device, because it is transient or was recently refused.
    pub(crate) fn is_refused(&self, domain: u64) -> bool {
        let refused = self.refused.lock();
        let found = refused.iter().find(|(known, _)| *known == domain);
        self.is_transient.load(Ordering::Relaxed)
            || found.is_some_and(|(_, until)| Instant::now() < *until)
    }

    /// Whether the region should be registered with this device and has not been yet.
    pub(crate) fn is_new_to(&self, domain: u64) -> bool {
        self.nbytes > 0 && self.remote_key(domain).is_none() && !self.is_refused(domain)
    }

    /// Whether the region is closing or closed, and no operation uses it any more.
    pub(crate) fn is_over(&self) -> bool {
        let uses = self.uses.lock();
        uses.closing && uses.operations == 0
    }

    /// Returns the region's number, which is never reused in this process.
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// Returns the memory file that backs the region, and the region's offset in it.
    pub(crate) fn file(&self) -> Option<(BorrowedFd<'_>, u64)> {
        let (descriptor, offset) = self.descriptor.as_ref()?;
        Some((descriptor.as_fd(), *offset))
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        if self.fork.forked() {
            // Leak the registrations: ending them here would also end them for the parent.
            std::mem::forget(std::mem::take(self.registrations.get_mut()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;

    fn region(bytes: Vec<u8>) -> Region {
        let (address, nbytes) = (bytes.as_ptr() as usize, bytes.len());
        // SAFETY: the vector is the owner, and nobody resizes it.
        unsafe { Region::new(address, nbytes, false, Box::new(bytes), None) }
    }

    #[test]
    fn close_waits_for_operations_and_refuses_new_ones() {
        let region = region(vec![0; 16]);
        region.acquire().expect("open");
        assert!(!region.close(Instant::now() + Duration::from_millis(5)));
        assert!(!region.closed());
        assert!(matches!(
            region.acquire(),
            Err(ClientError::Closed { what: "region" })
        ));
        std::thread::scope(|scope| {
            let closer = scope.spawn(|| region.close(Instant::now() + Duration::from_secs(30)));
            region.release();
            assert!(closer.join().expect("closer"));
        });
        assert!(region.closed());
        assert!(region.close(Instant::now()));
    }

    /// Runs `body` in a forked child. Returns its result, or false if it hangs for ten seconds.
    fn in_a_child(body: impl FnOnce() -> bool) -> bool {
        // SAFETY: the child only runs `body` and ends without unwinding or exit handlers; the
        // alarm ends it if it hangs.
        unsafe {
            let child = libc::fork();
            if child == 0 {
                libc::alarm(10);
                libc::_exit(i32::from(!body()));
            }
            let mut status = 0;
            assert_eq!(libc::waitpid(child, &raw mut status, 0), child);
            status == 0
        }
    }

    #[test]
    fn a_forked_child_never_waits_for_its_parents_threads() {
        let region = region(vec![0; 16]);
        let uses = region.uses.lock();
        // The child has no thread that would free the lock.
        assert!(in_a_child(|| !region.closed()
            && !region.close(Instant::now() + Duration::from_secs(60))
            && matches!(region.acquire(), Err(ClientError::Forked { .. }))));
        drop(uses);
        region.acquire().expect("open");
        // The child also has no thread that would end the parent's operation.
        let later = Instant::now() + Duration::from_secs(60);
        assert!(in_a_child(|| !region.close(later) && !region.closed()));
        region.release();
        assert!(in_a_child(|| region.close(later) && region.closed()));
        assert!(!region.closed(), "the parent's own goes on");
        assert!(region.close(Instant::now()));
    }

    /// A fake RDMA registration that sets a flag when it is dropped.
    struct Registered(Arc<AtomicBool>);

    impl Drop for Registered {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_forked_child_ends_no_registration() {
        let has_ended = Arc::new(AtomicBool::new(false));
        let region = region(vec![0; 16]);
        let registered = Registered(Arc::clone(&has_ended));
        region.set_remote_key(1, 7, Box::new(|| drop(registered)));
        let seen = Arc::clone(&has_ended);
        // The parent drops the closure without running it, and so drops its own copy of the region.
        assert!(in_a_child(move || {
            drop(region);
            !seen.load(Ordering::Relaxed)
        }));
        assert!(has_ended.load(Ordering::Relaxed));
    }
}
