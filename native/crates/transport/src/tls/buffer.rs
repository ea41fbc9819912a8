use std::ops::Range;

/// A queue of contiguous bytes that reuses its memory without clearing it.
#[derive(Default)]
pub(super) struct Buffer {
    memory: Vec<u8>,
    queued: Range<usize>,
}

impl Buffer {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.memory[self.queued.clone()]
    }

    pub(super) fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.queued.clone()]
    }

    /// Removes bytes from the front.
    pub(super) fn consume(&mut self, bytes: usize) {
        self.queued.start += bytes;
        if self.queued.is_empty() {
            self.queued = 0..0;
        }
    }

    /// Returns the free memory after the queued bytes, grown to at least `bytes`.
    pub(super) fn room(&mut self, bytes: usize) -> &mut [u8] {
        if self.queued.end + bytes > self.memory.len() {
            self.memory.copy_within(self.queued.clone(), 0);
            self.queued = 0..self.queued.len();
            let needed = self.queued.end + bytes;
            self.memory.resize(needed.max(self.memory.len()), 0);
        }
        &mut self.memory[self.queued.end..]
    }

    /// Appends to the queue the first `bytes` bytes of the memory that `room` returned.
    pub(super) fn commit(&mut self, bytes: usize) {
        self.queued.end += bytes;
    }

    pub(super) fn append(&mut self, bytes: &[u8]) {
        self.room(bytes.len())[..bytes.len()].copy_from_slice(bytes);
        self.commit(bytes.len());
    }
}
