use std::ptr::{self, NonNull};
use std::sync::{Arc, Weak};

use holdfast_sync::Mutex;

use crate::{ClientError, Plane, Region};

/// The most idle buffer memory that a client keeps for later calls.
const IDLE_BYTES_MAX: usize = 128 << 20;
/// The minimum buffer size. Sizes are rounded up to powers of two, so that buffers can be reused.
const BUFFER_BYTES_MIN: usize = 64 << 10;

/// A cache of buffers for parity shards and tails. Buffers are reused because the kernel zeroes
/// every new page, which costs as much as the erasure coding itself.
#[derive(Default)]
pub(crate) struct Buffers {
    idle: Mutex<Vec<Pages>>,
}

pub(super) struct Pages {
    start: NonNull<u8>,
    bytes: usize,
}

// SAFETY: this is plain memory, and the operation that holds it coordinates all access.
unsafe impl Send for Pages {}

/// The owner of a borrowed buffer, which returns it to `Buffers` when its region is dropped.
struct Loan {
    pages: Option<Pages>,
    lender: Weak<Buffers>,
}

impl Buffers {
    /// Returns a region of at least `bytes` bytes, with unspecified contents.
    pub(crate) fn lend(self: &Arc<Self>, bytes: usize) -> Result<Arc<Region>, ClientError> {
        let bytes = bytes.max(BUFFER_BYTES_MIN).next_power_of_two();
        let pages = match self.take(bytes) {
            Some(pages) => pages,
            None => Pages::map(bytes)?,
        };
        let address = pages.start.as_ptr() as usize;
        let loan = Loan {
            pages: Some(pages),
            lender: Arc::downgrade(self),
        };
        // SAFETY: the loan keeps the pages mapped and writable until it is dropped.
        let region = unsafe { Region::new(address, bytes, false, Box::new(loan), None) };
        region.mark_transient();
        Ok(Arc::new(region))
    }

    fn take(&self, bytes: usize) -> Option<Pages> {
        let mut idle = self.idle.lock();
        let at = idle.iter().position(|pages| pages.bytes == bytes)?;
        Some(idle.swap_remove(at))
    }

    fn give_back(&self, pages: Pages) {
        let mut idle = self.idle.lock();
        let kept: usize = idle.iter().map(|pages| pages.bytes).sum();
        if kept + pages.bytes <= IDLE_BYTES_MAX {
            idle.push(pages);
        }
    }
}

impl Pages {
    /// Converts the mapping into a region that owns it.
    pub(super) fn into_region(self) -> Region {
        let (start, bytes) = (self.start.as_ptr(), self.bytes);
        // SAFETY: the pages stay mapped and writable until the region drops its owner.
        unsafe { Region::new(start as usize, bytes, false, Box::new(self), None) }
    }

    /// Maps memory and asks for huge pages, which make zero-copy sends and RDMA cheaper.
    pub(super) fn map(bytes: usize) -> Result<Self, ClientError> {
        // SAFETY: a fresh anonymous mapping, at an address of the kernel's choice.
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
        if start != libc::MAP_FAILED {
            // SAFETY: the range was just mapped, and advice changes no byte.
            unsafe { libc::madvise(start, bytes, libc::MADV_HUGEPAGE) };
        }
        NonNull::new(start.cast::<u8>())
            .filter(|_| start != libc::MAP_FAILED)
            .map(|start| Self { start, bytes })
            .ok_or_else(|| ClientError::System {
                call: "mmap",
                source: std::io::Error::last_os_error(),
            })
    }
}

impl Drop for Pages {
    fn drop(&mut self) {
        // SAFETY: `Pages::map` mapped this range, and nothing uses it any more.
        unsafe { libc::munmap(self.start.as_ptr().cast(), self.bytes) };
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        if let (Some(pages), Some(lender)) = (self.pages.take(), self.lender.upgrade()) {
            lender.give_back(pages);
        }
    }
}

/// Returns a plane with one run of `bytes` bytes per block, from `base` on and `stride` apart.
pub(crate) fn plane(region: &Arc<Region>, base: usize, stride: usize, bytes: usize) -> Plane {
    Plane {
        region: Arc::clone(region),
        base: base as i64,
        block_stride: stride as i64,
        runs: 1,
        run_stride: 0,
        run_bytes: bytes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_that_was_given_back_is_lent_again() {
        let buffers = Arc::new(Buffers::default());
        let first = buffers.lend(100_000).expect("memory");
        let other = buffers.lend(100_000).expect("memory");
        assert!(first.nbytes() >= 100_000 && first.address() != other.address());
        let address = first.address();
        drop(first);
        assert_eq!(buffers.lend(90_000).expect("memory").address(), address);
        drop(buffers);
        drop(other);
    }

    #[test]
    fn idle_memory_is_bounded() {
        let buffers = Arc::new(Buffers::default());
        let lent: Vec<_> = (0..5)
            .map(|_| buffers.lend(IDLE_BYTES_MAX / 2).expect("memory"))
            .collect();
        drop(lent);
        assert_eq!(buffers.idle.lock().len(), 2);
    }
}
