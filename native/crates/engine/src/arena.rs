use std::fmt;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::ptr::{self, NonNull};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use holdfast_index::{huge_page_bytes, prefault};

use crate::EngineError;

/// The arena stops asking for huge pages after this many consecutive refusals. The kernel then has
/// none or lacks the feature, and each attempt can take milliseconds.
const REFUSALS_MAX: u32 = 8;

/// The payload memory: one address range that is divided into extents, each backed by its own
/// memory file.
///
/// The range is contiguous so that one RDMA registration covers it. The files are separate so that
/// a client can map its own tenant's extents and no others.
#[derive(Debug)]
pub(crate) struct Arena {
    /// The start of the reservation, which includes the padding that aligns `base`.
    reserved: NonNull<u8>,
    reserved_bytes: usize,
    base: NonNull<u8>,
    extent_bytes: usize,
    prefault: bool,
    huge_pages: bool,
    /// The number of consecutive huge pages that the kernel refused.
    refusals: AtomicU32,
    /// The callback that runs before an extent's memory is replaced.
    watcher: OnceLock<Watcher>,
}

struct Watcher(Box<dyn Fn(u32) + Send + Sync>);

impl fmt::Debug for Watcher {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Watcher")
    }
}

// SAFETY: The arena owns its mappings, and a mapping is not tied to the thread that created it.
unsafe impl Send for Arena {}
// SAFETY: The arena hands out only raw addresses, and its mutable fields are atomic. The engine's
// lock decides who may use the bytes: a slot has either one writer or readers that pin it.
unsafe impl Sync for Arena {}

impl Arena {
    /// Reserves address space for `extents` extents without mapping any of them.
    pub(crate) fn reserve(
        extents: u32,
        extent_bytes: u64,
        prefault: bool,
        huge_pages: bool,
    ) -> Result<Self, EngineError> {
        let bytes = u64::from(extents) * extent_bytes;
        let reserved_bytes = (bytes + extent_bytes) as usize;
        // SAFETY: The kernel chooses the address, so the new mapping cannot replace an existing
        // one.
        let start = unsafe {
            libc::mmap(
                ptr::null_mut(),
                reserved_bytes,
                libc::PROT_NONE,
                libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE,
                -1,
                0,
            )
        };
        let reserved = NonNull::new(start.cast::<u8>())
            .filter(|_| start != libc::MAP_FAILED)
            .ok_or_else(|| EngineError::Reserve {
                bytes,
                source: io::Error::last_os_error(),
            })?;
        let align = reserved.as_ptr().align_offset(extent_bytes as usize);
        // SAFETY: `align` is less than one extent, and the reservation includes one spare extent
        // for it.
        let base = unsafe { reserved.add(align) };
        Ok(Self {
            reserved,
            reserved_bytes,
            base,
            extent_bytes: extent_bytes as usize,
            prefault,
            huge_pages,
            refusals: AtomicU32::new(0),
            watcher: OnceLock::new(),
        })
    }

    /// Registers a callback that gets an extent's number before that extent's memory is replaced.
    pub(crate) fn watch(&self, watcher: Box<dyn Fn(u32) + Send + Sync>) {
        // Only the first callback is kept.
        let _ = self.watcher.set(Watcher(watcher));
    }

    pub(crate) fn extent_bytes(&self) -> u64 {
        self.extent_bytes as u64
    }

    pub(crate) fn base(&self) -> *mut u8 {
        self.base.as_ptr()
    }

    #[inline]
    pub(crate) fn extent_ptr(&self, extent: u32) -> *mut u8 {
        // SAFETY: The engine passes only extent numbers below the count that `reserve` was given,
        // so the address lies inside the reservation.
        unsafe { self.base.as_ptr().add(extent as usize * self.extent_bytes) }
    }

    /// Maps a new, zeroed memory file in place of an extent's memory. The caller must ensure that
    /// nothing uses the extent during the call.
    ///
    /// The file is sealed: its size is fixed, and a process that receives it can map it only for
    /// reading.
    pub(crate) fn install(&self, extent: u32) -> Result<OwnedFd, EngineError> {
        let fail = |step, source| EngineError::ArenaExtent {
            extent,
            bytes: self.extent_bytes as u64,
            step,
            source,
        };
        let file = memory_file().map_err(|error| fail("create the memory file of", error))?;
        // SAFETY: `file` is an open descriptor that this function owns.
        check(unsafe { libc::ftruncate(file.as_raw_fd(), self.extent_bytes as libc::off_t) })
            .map_err(|error| fail("size", error))?;
        if let Some(Watcher(watcher)) = self.watcher.get() {
            watcher(extent);
        }
        // SAFETY: `MAP_FIXED` replaces only this extent's pages, which lie inside the arena's
        // reservation. The caller ensures that nothing uses them.
        let mapped = unsafe {
            libc::mmap(
                self.extent_ptr(extent).cast(),
                self.extent_bytes,
                libc::PROT_READ | libc::PROT_WRITE,
                libc::MAP_SHARED | libc::MAP_FIXED,
                file.as_raw_fd(),
                0,
            )
        };
        if mapped == libc::MAP_FAILED {
            return Err(fail("map", io::Error::last_os_error()));
        }
        let seals = libc::F_SEAL_SHRINK | libc::F_SEAL_GROW | libc::F_SEAL_FUTURE_WRITE;
        // SAFETY: `file` is open. `F_SEAL_FUTURE_WRITE` leaves the existing mapping writable.
        check(unsafe { libc::fcntl(file.as_raw_fd(), libc::F_ADD_SEALS, seals) })
            .map_err(|error| fail("seal", error))?;
        self.populate(extent)
            .map_err(|error| fail("prefault", error))?;
        Ok(file)
    }

    fn populate(&self, extent: u32) -> io::Result<()> {
        let start = self.extent_ptr(extent);
        if self.huge_pages {
            // SAFETY: `install` has just mapped this range, and the advice does not change its
            // contents.
            unsafe { libc::madvise(start.cast(), self.extent_bytes, libc::MADV_HUGEPAGE) };
        }
        if self.prefault {
            if self.huge_pages {
                self.collapse(extent);
            }
            // SAFETY: `install` has just mapped this range writable, and nothing uses it yet.
            unsafe { prefault(start, self.extent_bytes)? };
        }
        Ok(())
    }

    /// Backs a new extent with huge pages, if the kernel has any. By default, shared memory gets
    /// only small pages. Huge pages are faster to fault in, and they make a block physically
    /// contiguous, so that a disk can transfer it in one request.
    fn collapse(&self, extent: u32) {
        let start = self.extent_ptr(extent);
        for offset in (0..self.extent_bytes).step_by(huge_page_bytes()) {
            if self.refusals.load(Ordering::Relaxed) >= REFUSALS_MAX {
                return;
            }
            let bytes = huge_page_bytes().min(self.extent_bytes - offset);
            // SAFETY: `offset` lies inside the extent, which is writable, zeroed and not yet in
            // use. The write is needed because the kernel does not collapse a range that has no
            // resident page.
            let result = unsafe {
                let page = start.add(offset);
                page.write_volatile(0);
                libc::madvise(page.cast(), bytes, libc::MADV_COLLAPSE)
            };
            match result {
                0 => self.refusals.store(0, Ordering::Relaxed),
                _ => drop(self.refusals.fetch_add(1, Ordering::Relaxed)),
            }
        }
    }

    /// Fills an extent with zeros. The caller must ensure that nothing uses the extent during the
    /// call.
    pub(crate) fn zero(&self, extent: u32) {
        // SAFETY: The whole extent is mapped writable, and the caller has exclusive use of it.
        unsafe { ptr::write_bytes(self.extent_ptr(extent), 0, self.extent_bytes) };
    }
}

impl Drop for Arena {
    fn drop(&mut self) {
        // SAFETY: `reserve` mapped exactly this range, and all extents lie inside it. No block
        // refers to it any more, because every handle to a block keeps the arena alive.
        unsafe { libc::munmap(self.reserved.as_ptr().cast(), self.reserved_bytes) };
    }
}

fn memory_file() -> io::Result<OwnedFd> {
    let flags = libc::MFD_CLOEXEC | libc::MFD_ALLOW_SEALING;
    // SAFETY: The name is a static, NUL-terminated string.
    let file = unsafe { libc::memfd_create(c"holdfast-extent".as_ptr(), flags) };
    check(file)?;
    // SAFETY: `memfd_create` has just returned this descriptor, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(file) })
}

fn check(result: libc::c_int) -> io::Result<()> {
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}
