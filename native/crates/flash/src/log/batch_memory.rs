use crate::PageMemory;
use crate::disk::Span;
use crate::layout::{PAGE_BYTES, SegmentHead};
use crate::state::Pending;

/// The buffers that one batch owns, and the spans of its write in order.
pub(super) struct BatchMemory {
    /// The segment's head, which is written with the first batch.
    head: Option<PageMemory>,
    /// The encoded head and entries of the batch.
    entries: PageMemory,
    /// All payloads in encrypted form, if the store is encrypted.
    pub(super) sealed: Option<PageMemory>,
    /// Copies of unaligned payloads, and of the partial last pages of the others.
    copies: Vec<PageMemory>,
    /// The spans of the buffers above and of the payloads that are written in place.
    pub(super) pieces: Vec<Span>,
}

// SAFETY: The spans point into this value's own buffers or into the batch's payloads. Both are
// `Send`, and neither moves in memory when its owner moves to another thread.
unsafe impl Send for BatchMemory {}

impl BatchMemory {
    pub(super) fn new(
        head: Option<SegmentHead>,
        entries: PageMemory,
        items: &[Pending],
        sealed: Option<PageMemory>,
    ) -> Self {
        let head = head.map(|head| {
            let mut page = PageMemory::new(PAGE_BYTES);
            page.copy_from_slice(&head.encode());
            page
        });
        let mut memory = Self {
            head,
            entries,
            sealed,
            copies: Vec::new(),
            pieces: Vec::new(),
        };
        if let Some(head) = &memory.head {
            memory.pieces.push(Span::of(head));
        }
        memory.pieces.push(Span::of(&memory.entries));
        if let Some(sealed) = &memory.sealed {
            memory.pieces.push(Span::of(sealed));
            return memory;
        }
        for payload in items.iter().filter_map(|item| item.payload.as_ref()) {
            memory.add(payload.as_slice());
        }
        memory
    }

    /// Adds a payload. Its whole, aligned pages are written in place, and the rest is copied.
    fn add(&mut self, payload: &[u8]) {
        let aligned = (payload.as_ptr() as usize).is_multiple_of(PAGE_BYTES);
        let in_place = if aligned {
            payload.len() / PAGE_BYTES * PAGE_BYTES
        } else {
            0
        };
        let (whole, rest) = payload.split_at(in_place);
        if !whole.is_empty() {
            self.pieces.push(Span::of(whole));
        }
        if !rest.is_empty() {
            let mut copy = PageMemory::new(rest.len());
            copy[..rest.len()].copy_from_slice(rest);
            self.pieces.push(Span::of(&copy));
            self.copies.push(copy);
        }
    }
}
