//! Client-owned memory that RDMA devices can access (docs/decisions/0022). Registration takes far
//! longer than a call, so each pool is a single region whose parts are lent out.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_sync::Mutex;

use super::buffers::{Pages, plane};
use crate::{Region, Segments};

/// The size of the pool for the parity of puts in flight, enough for 256 MiB with `ec:4+2`.
const PARITY_BYTES: usize = 128 << 20;
/// The maximum size of the bounce buffer pool, however large the RDMA window is.
const BOUNCE_BYTES_MAX: u64 = 1 << 30;
const ALIGN_BYTES: usize = 4096;

/// A client's pools of memory for striped RDMA transfers.
pub(crate) struct BufferPools {
    /// The pool that nodes write chunks into for gets.
    pub bounce: Arc<BufferPool>,
    /// The pool that nodes read parity and tails from for puts.
    pub parity: Arc<BufferPool>,
}

impl BufferPools {
    /// Returns the region of each pool, mapping it if needed. A pool that fails to map is skipped.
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

/// One region that is divided into buffers on demand. It is mapped when it is first needed.
pub(crate) struct BufferPool {
    bytes: usize,
    state: Mutex<PoolState>,
}

#[derive(Default)]
struct PoolState {
    region: Option<Arc<Region>>,
    /// The start and end offsets of each buffer in use.
    in_use: BTreeMap<usize, usize>,
    /// The number of buffers whose data has arrived, and which only wait to be copied out.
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

/// A range that is borrowed from a pool. It must not be dropped while a device may write to it.
pub(crate) struct PooledBuffer {
    pool: Arc<BufferPool>,
    pub region: Arc<Region>,
    /// The buffer's offset in the region.
    pub at: usize,
    has_arrived: bool,
}

/// A bounce buffer, which receives the chunks of one get back to back.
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

    /// Allocates the first gap that fits, because low offsets are likeliest to be in the CPU
    /// caches.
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

    /// Allocates a bounce buffer for `count` chunks.
    pub(crate) fn bounce(self: &Arc<Self>, count: usize, chunk_bytes: usize) -> Option<Bounce> {
        let pooled = self.take(count * chunk_bytes)?;
        let plane = plane(&pooled.region, pooled.at, chunk_bytes, chunk_bytes);
        let segments = Segments::new(vec![plane], (0..count as i64).collect()).ok()?;
        Some(Bounce {
            pooled,
            segments: Arc::new(segments),
        })
    }

    /// Whether `wanted_bytes` fits the pool, and some buffer only waits to be copied out.
    pub(crate) fn frees_soon(&self, wanted_bytes: usize) -> bool {
        wanted_bytes <= self.bytes && self.state.lock().arrived > 0
    }

    /// Whether a buffer has been freed since the last call.
    pub(crate) fn take_freed(&self) -> bool {
        std::mem::take(&mut self.state.lock().has_freed)
    }
}

impl Bounce {
    /// Records that the node has written the chunks, so that the buffer will be freed soon.
    pub(crate) fn note_arrived(&mut self) {
        if !std::mem::replace(&mut self.pooled.has_arrived, true) {
            self.pooled.pool.state.lock().arrived += 1;
        }
    }

    /// Returns the address of the chunk with index `at` in the request.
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
