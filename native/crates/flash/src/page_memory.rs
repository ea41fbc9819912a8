use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::slice;

use crate::layout::PAGE_BYTES;

/// Memory of at least this size asks for huge pages, which cost direct I/O far less to pin.
const HUGE_PAGE_BYTES: usize = 2 << 20;
/// The most bytes that a pool keeps, which covers the writes and reads in flight.
const POOL_BYTES_MAX: usize = 192 << 20;
/// The most buffers that a pool keeps, which bounds its search.
const POOL_BUFFERS_MAX: usize = 256;

/// Page-aligned heap memory of whole pages, which direct I/O can use without a copy.
#[derive(Debug)]
pub struct PageMemory {
    start: NonNull<u8>,
    /// The part of the allocation that is in use.
    bytes: usize,
    layout: Layout,
}

// SAFETY: This value is the only owner of its allocation, which any thread may use and free.
unsafe impl Send for PageMemory {}
// SAFETY: A shared reference can only read the bytes.
unsafe impl Sync for PageMemory {}

impl PageMemory {
    /// Zeroed memory for `bytes` (at least 1), rounded up to whole pages.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        let bytes = whole_pages(bytes);
        let is_huge = bytes >= HUGE_PAGE_BYTES;
        let alignment = if is_huge { HUGE_PAGE_BYTES } else { PAGE_BYTES };
        let layout =
            Layout::from_size_align(bytes, alignment).expect("a size that fits the address space");
        // SAFETY: The layout's size is at least one page, so it is not zero.
        let start = unsafe { alloc(layout) };
        let start = NonNull::new(start).unwrap_or_else(|| handle_alloc_error(layout));
        // SAFETY: Both calls concern only the new allocation. The advice changes no byte, and the
        // memory works as well if the kernel refuses it.
        unsafe {
            if is_huge {
                libc::madvise(start.as_ptr().cast(), bytes, libc::MADV_HUGEPAGE);
            }
            start.write_bytes(0, bytes);
        }
        Self {
            start,
            bytes,
            layout,
        }
    }
}

fn whole_pages(bytes: usize) -> usize {
    bytes.max(1).next_multiple_of(PAGE_BYTES)
}

impl Deref for PageMemory {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: `new` allocated and zeroed at least `bytes` bytes at `start`, and they live as
        // long as `self`.
        unsafe { slice::from_raw_parts(self.start.as_ptr(), self.bytes) }
    }
}

impl DerefMut for PageMemory {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: `start` points to `bytes` initialized bytes, and `&mut self` makes the access
        // exclusive.
        unsafe { slice::from_raw_parts_mut(self.start.as_ptr(), self.bytes) }
    }
}

impl Drop for PageMemory {
    fn drop(&mut self) {
        // SAFETY: `new` allocated `start` with this same layout, and only this call frees it.
        unsafe { dealloc(self.start.as_ptr(), self.layout) };
    }
}

/// Buffers that are kept for reuse, because faulting in and zeroing a new one costs more than
/// encrypting it.
#[derive(Debug, Default)]
pub(crate) struct PagePool {
    /// The most recently returned buffer is last.
    free: VecDeque<PageMemory>,
    bytes: usize,
}

impl PagePool {
    /// Returns memory for `bytes`, rounded up to whole pages. It may hold another block's
    /// plaintext, so the caller must overwrite all of it before any of it reaches the disk.
    pub(crate) fn take(&mut self, bytes: usize) -> PageMemory {
        let bytes = whole_pages(bytes);
        // Round up to one of four sizes per power of two, which wastes at most a fifth of a buffer.
        let size = bytes.next_multiple_of(PAGE_BYTES.max(bytes.next_power_of_two() / 8));
        let found = self.free.iter().rposition(|it| it.layout.size() == size);
        let reused = found.and_then(|at| self.free.remove(at));
        self.bytes -= reused.as_ref().map_or(0, |_| size);
        let mut memory = reused.unwrap_or_else(|| PageMemory::new(size));
        memory.bytes = bytes;
        memory
    }

    /// Keeps a buffer, and frees the longest unused ones beyond the pool's limits.
    pub(crate) fn give(&mut self, memory: PageMemory) {
        self.bytes += memory.layout.size();
        self.free.push_back(memory);
        while (self.bytes > POOL_BYTES_MAX || self.free.len() > POOL_BUFFERS_MAX)
            && let Some(oldest) = self.free.pop_front()
        {
            self.bytes -= oldest.layout.size();
        }
    }
}
