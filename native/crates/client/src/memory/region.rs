//! A range of the caller's memory, with its use count and RDMA registrations.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use holdfast_sync::{Condvar, Mutex, MutexGuard};

use crate::ClientError;
use crate::runtime::fork::ForkGuard;

/// Numbers regions over the whole process, so that a connection never takes one for another.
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
    /// As it is registered with devices of this machine.
    registrations: Mutex<Vec<Registration>>,
    /// A second closer waits for the first.
    deregistered: Once,
    /// Devices that would not register it, and until when they are not asked again.
    refused: Mutex<Vec<(u64, Instant)>>,
    uses: Mutex<Uses>,
    quiet: Condvar,
    /// Another thread may have held the lock when the process was forked: the child never waits
    /// for it.
    fork: ForkGuard,
}

/// Ends a registration: when it is called, before it returns; when it is dropped, soon and without
/// waiting.
pub type Deregister = Box<dyn FnOnce() + Send>;
/// Device, key, and what ends it.
type Registration = (u64, u32, Deregister);

struct Uses {
    operations: usize,
    /// Those of them that are registrations.
    pinning: usize,
    closing: bool,
    owner: Option<Box<dyn Send>>,
}

impl Region {
    /// Memory of `nbytes` bytes at `address` that `owner` keeps alive. `descriptor` is the memory
    /// file whose bytes from `descriptor_offset` on this memory maps, if there is one.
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

    /// Memory of a GPU: RDMA devices reach it, this processor never touches it. Its blocks move
    /// by RDMA or are unreachable, and their checksums are the caller's to compute and compare
    /// ([`crate::Segments::device_checksums`]).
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
        // SAFETY: nothing in this process reads or writes there.
        let mut region = unsafe { Self::new(address, nbytes, readonly, owner, None) };
        region.on_device = true;
        region
    }

    /// It serves one call: no device registers it, and its payload takes streams.
    pub fn mark_transient(&self) {
        self.is_transient.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_on_device(&self) -> bool {
        self.on_device
    }

    /// First byte's address.
    #[must_use]
    pub fn address(&self) -> usize {
        self.address
    }

    /// Size, bytes.
    #[must_use]
    pub fn nbytes(&self) -> usize {
        self.nbytes
    }

    /// Whether a get may not write here.
    #[must_use]
    pub fn readonly(&self) -> bool {
        self.readonly
    }

    /// Whether its memory was let go.
    #[must_use]
    pub fn closed(&self) -> bool {
        self.lock().is_some_and(|uses| uses.owner.is_none())
    }

    /// The lock; in a forked child only if it is free, because nobody there would free it.
    fn lock(&self) -> Option<MutexGuard<'_, Uses>> {
        match self.fork.forked() {
            true => self.uses.try_lock(),
            false => Some(self.uses.lock()),
        }
    }

    /// Refuses new operations, waits until none uses it, then lets the memory go. False when
    /// some still did at `deadline`; it goes on refusing and can be closed again.
    ///
    /// In a forked child it never waits: what is counted there are operations of the parent, which
    /// nobody ends. False when there are any, or when the fork has caught a thread that held the
    /// lock.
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
        // Devices let go of the memory before it is anybody else's. A child has none of its own.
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

    /// Ends what [`Region::acquire`] began: nothing of that operation touches the memory now.
    pub(crate) fn release(&self) {
        let mut uses = self.uses.lock();
        assert!(uses.operations > 0, "a region was released twice");
        uses.operations -= 1;
        if uses.operations == 0 {
            self.quiet.notify_all();
        }
    }

    /// Counts a registration as a use, unless it is being closed.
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
        // In this order: whoever sees no pinning any more can close it.
        self.release();
        self.uses.lock().pinning -= 1;
    }

    /// Whether a device is registering it, which nothing can cut short.
    #[must_use]
    pub fn is_pinning(&self) -> bool {
        self.lock().is_some_and(|uses| uses.pinning > 0)
    }

    /// What opens it to nodes through a device of this machine, if it is registered there.
    pub(crate) fn remote_key(&self, domain: u64) -> Option<u32> {
        let registrations = self.registrations.lock();
        let found = registrations.iter().find(|(known, ..)| *known == domain);
        found.map(|(_, key, _)| *key)
    }

    /// Notes that it is registered with a device.
    pub(crate) fn set_remote_key(&self, domain: u64, key: u32, deregister: Deregister) {
        self.registrations.lock().push((domain, key, deregister));
    }

    /// Notes that a device does not register it for now.
    pub(crate) fn set_refused(&self, domain: u64, until: Instant) {
        let mut refused = self.refused.lock();
        refused.retain(|(known, _)| *known != domain);
        refused.push((domain, until));
    }

    /// Whether its payload has to do without that device.
    pub(crate) fn is_refused(&self, domain: u64) -> bool {
        let refused = self.refused.lock();
        let found = refused.iter().find(|(known, _)| *known == domain);
        self.is_transient.load(Ordering::Relaxed)
            || found.is_some_and(|(_, until)| Instant::now() < *until)
    }

    /// Whether that device has yet to register it.
    pub(crate) fn is_new_to(&self, domain: u64) -> bool {
        self.nbytes > 0 && self.remote_key(domain).is_none() && !self.is_refused(domain)
    }

    /// Whether no operation uses it, nor will.
    pub(crate) fn is_over(&self) -> bool {
        let uses = self.uses.lock();
        uses.closing && uses.operations == 0
    }

    /// Unique in this process, never reused.
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// The memory file behind it and where in that file it begins.
    pub(crate) fn file(&self) -> Option<(BorrowedFd<'_>, u64)> {
        let (descriptor, offset) = self.descriptor.as_ref()?;
        Some((descriptor.as_fd(), *offset))
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        if self.fork.forked() {
            // The descriptor that a child has inherited ends registrations of the parent's.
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

    /// Runs `body` in a forked child; false when it says so or has not ended after ten seconds.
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
        // Nor one that would end the operation.
        let later = Instant::now() + Duration::from_secs(60);
        assert!(in_a_child(|| !region.close(later) && !region.closed()));
        region.release();
        assert!(in_a_child(|| region.close(later) && region.closed()));
        assert!(!region.closed(), "the parent's own goes on");
        assert!(region.close(Instant::now()));
    }

    /// What keeps memory registered with a device: notes its end.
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
        // The parent drops the region as well, with the closure that it does not run.
        assert!(in_a_child(move || {
            drop(region);
            !seen.load(Ordering::Relaxed)
        }));
        assert!(has_ended.load(Ordering::Relaxed));
    }
}
