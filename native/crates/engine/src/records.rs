use std::mem::size_of;
use std::ops::{Index, IndexMut};
use std::ptr::{self, NonNull};
use std::slice;

use crate::record::Record;
use holdfast_index::AnonymousMap;

/// An extent's records get their own memory mapping if they total at least this many bytes, because
/// a mapping is created in constant time. It uses small pages, because faulting in a huge page
/// would hold the engine's lock for milliseconds.
const PAGES_BYTES_MIN: usize = 256 << 10;

#[derive(Debug)]
pub(crate) struct Records {
    start: NonNull<Record>,
    count: u32,
    memory: Memory,
}

#[derive(Debug)]
enum Memory {
    Heap,
    Pages(AnonymousMap),
}

// SAFETY: `Records` is the only owner of its memory, and a record is plain data that any thread may
// own.
unsafe impl Send for Records {}
// SAFETY: A shared reference can only read the records, which have no interior mutability.
unsafe impl Sync for Records {}

impl std::fmt::Debug for Record {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Record")
            .field("space", &self.space())
            .field("state", &self.state())
            .finish_non_exhaustive()
    }
}

impl Records {
    /// Creates `count` free records. They go on the heap if the kernel refuses a mapping.
    pub(crate) fn new(count: u32) -> Self {
        let bytes = count as usize * size_of::<Record>();
        if bytes >= PAGES_BYTES_MIN
            && let Ok(map) = AnonymousMap::new(bytes, false)
        {
            // Zeroed bytes are a free record.
            let start = map.start().cast();
            return Self {
                start,
                count,
                memory: Memory::Pages(map),
            };
        }
        let records = vec![Record::free(0); count as usize].into_boxed_slice();
        Self {
            start: NonNull::from(Box::leak(records)).cast(),
            count,
            memory: Memory::Heap,
        }
    }

    pub(crate) fn none() -> Self {
        Self::new(0)
    }

    #[inline]
    pub(crate) fn as_slice(&self) -> &[Record] {
        // SAFETY: `start` points to `count` aligned, initialized records that live as long as
        // `self`.
        unsafe { slice::from_raw_parts(self.start.as_ptr(), self.count as usize) }
    }

    #[inline]
    fn as_mut_slice(&mut self) -> &mut [Record] {
        // SAFETY: `start` points to `count` initialized records, and `&mut self` makes the access
        // exclusive.
        unsafe { slice::from_raw_parts_mut(self.start.as_ptr(), self.count as usize) }
    }

    /// Returns the resident bytes, given that the records from `fresh` onward have never been
    /// touched.
    pub(crate) fn bytes(&self, fresh: u32) -> u64 {
        let (count, page_bytes) = match &self.memory {
            Memory::Heap => (self.count, 1),
            Memory::Pages(map) => (fresh, map.page_bytes()),
        };
        (count as usize * size_of::<Record>()).next_multiple_of(page_bytes) as u64
    }
}

impl Drop for Records {
    fn drop(&mut self) {
        if matches!(self.memory, Memory::Heap) {
            let records = ptr::slice_from_raw_parts_mut(self.start.as_ptr(), self.count as usize);
            // SAFETY: `new` leaked a box with this address and length, and only this call reclaims
            // it.
            drop(unsafe { Box::from_raw(records) });
        }
    }
}

impl Index<u32> for Records {
    type Output = Record;

    #[inline]
    fn index(&self, place: u32) -> &Record {
        &self.as_slice()[place as usize]
    }
}

impl IndexMut<u32> for Records {
    #[inline]
    fn index_mut(&mut self, place: u32) -> &mut Record {
        &mut self.as_mut_slice()[place as usize]
    }
}
