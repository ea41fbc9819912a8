use std::sync::Arc;

use holdfast_engine::PinnedBlock;
use holdfast_flash::Location;

/// A requested block that is only on flash.
#[derive(Debug, Clone, Copy)]
pub struct Cold {
    /// The block's index in the request.
    pub key: u32,
    pub(crate) location: Location,
}

impl Cold {
    /// The block's size, bytes.
    #[must_use]
    pub fn block_bytes(&self) -> u32 {
        self.location.payload_bytes
    }
}

/// The result of reading a block from flash.
#[derive(Debug)]
pub enum Fetched {
    /// The block, pinned in the arena, or in an overflow buffer if the arena had no free slot.
    Block(PinnedBlock),
    /// The block was deleted or evicted meanwhile, or cannot be read.
    Absent,
    /// Memory has no room for it now, or too many reads wait.
    Busy,
}

/// A callback that runs once per block, with its index in the request. It may run on any thread,
/// must be quick, and must not call the store.
pub type FetchDone = Arc<dyn Fn(u32, Fetched) + Send + Sync>;

/// A request that waits for a block. Dropping it reports the block as absent, so no request can
/// wait forever.
pub(crate) struct Waiter {
    key: u32,
    done: Option<FetchDone>,
    /// Whether the block is read ahead of its get, and must stay in memory for it.
    pub(crate) is_prefetch: bool,
}

impl Waiter {
    pub(crate) fn new(key: u32, done: &FetchDone, is_prefetch: bool) -> Self {
        Self {
            key,
            done: Some(Arc::clone(done)),
            is_prefetch,
        }
    }

    pub(crate) fn tell(mut self, fetched: Fetched) {
        if let Some(done) = self.done.take() {
            done(self.key, fetched);
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            done(self.key, Fetched::Absent);
        }
    }
}
