//! Client-owned memory that RDMA devices can access (docs/decisions/0022). Registration takes far
//! longer than a call, so each pool is a single region whose parts are lent out.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_sync::Mutex;

use super::buffers::{Pages, plane};
use crate::{Region, Segments};

/// Parity of the puts under way, bytes: that of 256 MiB with `ec:4+2`.
const PARITY_BYTES: usize = 128 << 20;
/// Of bounce buffers however large the window is, bytes.
const BOUNCE_BYTES_MAX: u64 = 1 << 30;
const ALIGN_BYTES: usize = 4096;

/// The pools of a client.
pub(crate) struct BufferPools {
    /// Where chunks arrive.
    pub bounce: Arc<BufferPool>,
    /// What nodes read parity and tails from.
    pub parity: Arc<BufferPool>,
}

impl BufferPools {
    /// Their memory, as far as the kernel gives it.
    pub(crate) fn regions(&self) -> impl Iterator<Item = Arc<Region>> {
        let pools = [&self.bounce, &self.parity].into_iter();
        pools.filter_map(|pool| pool.state.lock().region(pool.bytes))
    }

    pub(crate) fn new(window_bytes: u64) -> Self {
        Self {
            bounce: BufferPool::new(window_bytes.min(BOUNCE_BYTES_MAX) as usize),
            parity: BufferPool::new(PARITY_BYTES),
        }
    }
}

/// Mapped when it is first needed.
pub(crate) struct BufferPool {
    bytes: usize,
    state: Mutex<PoolState>,
}

#[derive(Default)]
struct PoolState {
    region: Option<Arc<Region>>,
    /// Begin and end of each buffer in use.
    in_use: BTreeMap<usize, usize>,
    /// Buffers that wait for this process alone.
    arrived: usize,
    has_freed: bool,
}

impl PoolState {
    fn region(&mut self, bytes: usize) -> Option<Arc<Region>> {
        if self.region.is_none() {
            self.region = Some(Arc::new(Pages::map(bytes).ok()?.into_region()));
        }
        self.region.clone()
    }
}

/// Part of a pool, until it is dropped. No device may be writing there by then.
pub(crate) struct PooledBuffer {
    pool: Arc<BufferPool>,
    pub region: Arc<Region>,
    /// First byte in the region.
    pub at: usize,
    has_arrived: bool,
}

/// A bounce buffer: the chunks of one get, one behind the other.
pub(crate) struct Bounce {
    pooled: PooledBuffer,
    pub segments: Arc<Segments>,
}

impl BufferPool {
    pub(crate) fn new(bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes,
            state: Mutex::default(),
        })
    }

    /// The first gap that is large enough, which the caches know best; `None` without one.
    pub(crate) fn take(self: &Arc<Self>, bytes: usize) -> Option<PooledBuffer> {
        let bytes = bytes.max(1).next_multiple_of(ALIGN_BYTES);
        let mut state = self.state.lock();
        let mut at = 0;
        for (begin, end) in &state.in_use {
            if at + bytes <= *begin {
                break;
            }
            at = *end;
        }
        if at + bytes > self.bytes {
            return None;
        }
        let region = state.region(self.bytes)?;
        state.in_use.insert(at, at + bytes);
        Some(PooledBuffer {
            pool: Arc::clone(self),
            region,
            at,
            has_arrived: false,
        })
    }

    /// Room for `count` chunks.
    pub(crate) fn bounce(self: &Arc<Self>, count: usize, chunk_bytes: usize) -> Option<Bounce> {
        let pooled = self.take(count * chunk_bytes)?;
        let plane = plane(&pooled.region, pooled.at, chunk_bytes, chunk_bytes);
        let segments = Segments::new(vec![plane], (0..count as i64).collect()).ok()?;
        Some(Bounce {
            pooled,
            segments: Arc::new(segments),
        })
    }

    /// Whether waiting for room is of use whatever nodes do.
    pub(crate) fn frees_soon(&self, wanted_bytes: usize) -> bool {
        wanted_bytes <= self.bytes && self.state.lock().arrived > 0
    }

    /// Whether a buffer was returned since this was asked last.
    pub(crate) fn take_freed(&self) -> bool {
        std::mem::take(&mut self.state.lock().has_freed)
    }
}

impl Bounce {
    /// The node has answered: its chunks are copied out next.
    pub(crate) fn note_arrived(&mut self) {
        if !std::mem::replace(&mut self.pooled.has_arrived, true) {
            self.pooled.pool.state.lock().arrived += 1;
        }
    }

    /// First byte of the chunk at a place of its request.
    pub(crate) fn chunk(&self, at: usize) -> *const u8 {
        assert!(at < self.segments.blocks());
        (self.pooled.region.address() + self.pooled.at + at * self.segments.block_bytes())
            as *const u8
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        let mut state = self.pool.state.lock();
        state.in_use.remove(&self.at);
        state.arrived -= usize::from(self.has_arrived);
        state.has_freed = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_never_overlap_and_their_gaps_join() {
        let pool = BufferPool::new(4 * ALIGN_BYTES);
        let [first, second, third] = [0, ALIGN_BYTES + 1, 1].map(|it| pool.take(it).expect("room"));
        assert_eq!(
            [first.at, second.at, third.at],
            [0, ALIGN_BYTES, 3 * ALIGN_BYTES]
        );
        assert!(pool.take(1).is_none() && !pool.take_freed());
        drop(second);
        assert!(pool.take(3 * ALIGN_BYTES).is_none() && pool.take_freed());
        drop(first);
        assert_eq!(pool.take(3 * ALIGN_BYTES).expect("room").at, 0);
    }
}
