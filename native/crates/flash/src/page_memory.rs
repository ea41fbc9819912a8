use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::slice;

use crate::layout::PAGE_BYTES;

/// Page-aligned heap memory of whole pages, which direct I/O can use without a copy.
#[derive(Debug)]
pub struct PageMemory {
    start: NonNull<u8>,
    bytes: usize,
}

// SAFETY: This value is the only owner of its allocation, which any thread may use and free.
unsafe impl Send for PageMemory {}
// SAFETY: A shared reference can only read the bytes.
unsafe impl Sync for PageMemory {}

impl PageMemory {
    /// Zeroed memory for `bytes` (at least 1), rounded up to whole pages.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        let layout = Self::layout(bytes.max(1).next_multiple_of(PAGE_BYTES));
        // SAFETY: The layout's size is at least one page, so it is not zero.
        let start = unsafe { alloc_zeroed(layout) };
        let start = NonNull::new(start).unwrap_or_else(|| handle_alloc_error(layout));
        Self {
            start,
            bytes: layout.size(),
        }
    }

    fn layout(bytes: usize) -> Layout {
        Layout::from_size_align(bytes, PAGE_BYTES).expect("a size that fits the address space")
    }
}

impl Deref for PageMemory {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: `new` allocated and zeroed `bytes` bytes at `start`, and they live as long as
        // `self`.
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
        unsafe { dealloc(self.start.as_ptr(), Self::layout(self.bytes)) };
    }
}
