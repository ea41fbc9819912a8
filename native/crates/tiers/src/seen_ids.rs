//! Remembers recent block ids in a fixed amount of memory.

use holdfast_engine::BlockId;

/// The number of ids that are remembered.
const CELLS: usize = 1 << 18;

/// A table in which each id maps to one cell, which a later id overwrites.
pub(crate) struct SeenIds(Box<[u32]>);

impl Default for SeenIds {
    fn default() -> Self {
        Self(vec![0; CELLS].into_boxed_slice())
    }
}

impl SeenIds {
    /// Records a block, and returns whether the table remembers it from before.
    pub(crate) fn saw(&mut self, space: u32, id: &BlockId) -> bool {
        // Ids are hashes already.
        let number = u128::from_be_bytes(*id);
        let (cell, tag) = ((number >> 64) as usize % CELLS, (number as u32 ^ space) | 1);
        std::mem::replace(&mut self.0[cell], tag) == tag
    }
}
