/// The number of cells in the ghost table, as a percentage of the class's slots.
const CELLS_PERCENT: u64 = 25;

/// A table of recently evicted blocks, which stores 12 bits of the hash and the use count in two
/// bytes.
///
/// Each hash maps to one cell, which a later eviction overwrites, so an entry lasts about a quarter
/// of a residence time. One lookup in 4096 is a false positive, which only distorts one rank.
#[derive(Debug, Default)]
pub(super) struct Ghost {
    cells: Box<[u16]>,
}

impl Ghost {
    /// Sizes the table for a class of `slots` slots. A change of more than an eighth clears the
    /// table, and a smaller change is ignored.
    pub(super) fn resize(&mut self, slots: u64) {
        let cells = (slots * CELLS_PERCENT / 100).max(1) as usize;
        if cells.abs_diff(self.cells.len()) * 8 > self.cells.len() {
            self.cells = vec![0; cells].into_boxed_slice();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.cells.is_empty()
    }

    fn cell(&self, hash: u64) -> usize {
        (((hash >> 32) * self.cells.len() as u64) >> 32) as usize
    }

    pub(super) fn insert(&mut self, hash: u64, touches: u32) {
        let cell = self.cell(hash);
        self.cells[cell] = tag(hash) | touches as u16;
    }

    /// Removes a block from the table and returns its use count, if the table has it.
    pub(super) fn take(&mut self, hash: u64) -> Option<u32> {
        if self.cells.is_empty() {
            return None;
        }
        let cell = self.cell(hash);
        let value = self.cells[cell];
        if value & 0xF == 0 || value & !0xF != tag(hash) {
            return None;
        }
        self.cells[cell] = 0;
        Some(u32::from(value & 0xF))
    }

    pub(super) fn heap_bytes(&self) -> u64 {
        self.cells.len() as u64 * 2
    }
}

/// Returns the 12 hash bits that identify a block within its cell. The low four bits hold the use
/// count.
fn tag(hash: u64) -> u16 {
    (hash as u16) & !0xF
}
