use std::io;
use std::ptr::{self, NonNull};

/// The kernel's page size in bytes: 4 KiB on x86-64, and 4, 16 or 64 KiB on Arm.
fn page_bytes() -> usize {
    // SAFETY: `sysconf` takes no pointers and has no preconditions.
    let bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    usize::try_from(bytes).expect("Linux always reports a page size")
}

/// Returns the size of a transparent huge page. It is the memory that one page table maps, and a
/// page table is one page of 8-byte entries.
#[must_use]
pub fn huge_page_bytes() -> usize {
    page_bytes() * (page_bytes() / 8)
}

/// Anonymous zeroed memory that is reserved at once, and resident only where it was touched.
///
/// It suits tables that grow in place, because addresses are stable and unused pages cost nothing.
#[derive(Debug)]
pub struct AnonymousMap {
    start: NonNull<u8>,
    bytes: usize,
    huge_pages: bool,
}

// SAFETY: This value is the only owner of the mapping, which is not tied to a thread.
unsafe impl Send for AnonymousMap {}
// SAFETY: A shared reference gives out only raw addresses, and never touches the memory.
unsafe impl Sync for AnonymousMap {}

impl AnonymousMap {
    /// Reserves `bytes` (at least 1), and asks for huge pages if `huge_pages` is set.
    ///
    /// # Errors
    /// Returns the kernel's error if it refuses the mapping.
    pub fn new(bytes: usize, huge_pages: bool) -> io::Result<Self> {
        // SAFETY: The kernel chooses the address, so the new mapping cannot replace an existing
        // one.
        let start = unsafe {
            libc::mmap(
                ptr::null_mut(),
                bytes,
                libc::PROT_READ | libc::PROT_WRITE,
                libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE,
                -1,
                0,
            )
        };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        if huge_pages {
            // SAFETY: The range has just been mapped, and the advice does not change its contents.
            unsafe { libc::madvise(start, bytes, libc::MADV_HUGEPAGE) };
        }
        let start = NonNull::new(start.cast()).ok_or_else(io::Error::last_os_error)?;
        Ok(Self {
            start,
            bytes,
            huge_pages,
        })
    }

    /// Makes the first `bytes` resident now, as far as the kernel will.
    pub fn populate(&mut self, bytes: usize) {
        assert!(bytes <= self.bytes, "populating beyond the mapping");
        // SAFETY: The range lies in this writable mapping, and `&mut self` makes the access
        // exclusive. If the kernel refuses, the pages are faulted in when they are first touched.
        let _ = unsafe { prefault(self.start.as_ptr(), bytes) };
    }

    /// Returns the address of the first byte.
    pub fn start(&self) -> NonNull<u8> {
        self.start
    }

    /// Returns the size of the pages that back the mapping, assuming that huge pages were granted.
    pub fn page_bytes(&self) -> usize {
        if self.huge_pages && self.bytes >= huge_page_bytes() {
            huge_page_bytes()
        } else {
            page_bytes()
        }
    }

    /// Returns the address of the first byte as a raw pointer.
    pub fn as_ptr(&self) -> *mut u8 {
        self.start.as_ptr()
    }
}

impl Drop for AnonymousMap {
    fn drop(&mut self) {
        // SAFETY: `new` mapped exactly this range, and this value is its only owner.
        unsafe { libc::munmap(self.start.as_ptr().cast(), self.bytes) };
    }
}

/// Makes `bytes` bytes at `start` resident and writable without changing them.
///
/// # Safety
/// The range must be page-aligned and mapped writable, and nothing else may use it during the call.
///
/// # Errors
/// The kernel cannot provide the pages.
pub unsafe fn prefault(start: *mut u8, bytes: usize) -> io::Result<()> {
    // SAFETY: The caller guarantees that the range is mapped, and the advice changes no byte.
    if unsafe { libc::madvise(start.cast(), bytes, libc::MADV_POPULATE_WRITE) } == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    if error.raw_os_error() != Some(libc::EINVAL) {
        return Err(error);
    }
    // Linux before 5.14 lacks `MADV_POPULATE_WRITE`, so touch each page instead.
    for offset in (0..bytes).step_by(page_bytes()) {
        // SAFETY: `offset` lies inside the range, which is writable and which nothing else uses.
        unsafe {
            let page = start.add(offset);
            page.write_volatile(page.read_volatile());
        }
    }
    Ok(())
}

/// Asks the processor to fetch the cache line of `address` for reading.
#[inline]
pub fn prefetch<T>(address: *const T) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: A prefetch is only a hint, and cannot fault on any address.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}
