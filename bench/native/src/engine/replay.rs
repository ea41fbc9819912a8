use holdfast_engine::{
    BlockId, Engine, EngineConfig, EngineError, EvictionConfig, PinnedBlock, PutKey, Reservation,
    SpaceSpec,
};
use holdfast_testing::request_id;
use thiserror::Error;

/// The size of each block in a replay, in bytes. It is the smallest slot size.
pub const REPLAY_BLOCK_BYTES: u32 = 64;

const EXTENT_BYTES: u64 = 1 << 20;
const SLOTS_PER_EXTENT: u64 = EXTENT_BYTES / REPLAY_BLOCK_BYTES as u64;
const SPACE: SpaceSpec = SpaceSpec {
    tenant: 1,
    space: 1,
    block_bytes: REPLAY_BLOCK_BYTES,
    ttl_s: 0,
    priority: 0,
};

/// Why a replay could not be made.
#[derive(Debug, Error)]
pub enum ReplayError {
    /// The engine could not be made.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The capacity is zero blocks.
    #[error("capacity is 0 blocks; it must be at least 1")]
    NoCapacity,
}

/// What a replay through the engine counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReplayResult {
    /// The number of blocks that were found, along with all earlier blocks of their request.
    pub hits: u64,
    /// The number of blocks that the trace requested.
    pub references: u64,
    /// Blocks that the engine evicted.
    pub evictions: u64,
    /// Most blocks that were stored at once.
    pub blocks_max: u64,
}

/// Replays a trace of requests through a real engine, and counts the hits.
///
/// A tenant quota limits the engine to exactly `capacity_blocks` blocks, even if its last extent
/// has more room. Each block contains its number, which every read verifies.
///
/// # Errors
/// The engine could not be created, or the capacity is zero.
///
/// # Panics
/// When the engine returns bytes of another block.
pub fn replay_engine<'a>(
    requests: impl IntoIterator<Item = &'a [u64]>,
    capacity_blocks: u64,
    eviction: EvictionConfig,
) -> Result<ReplayResult, ReplayError> {
    if capacity_blocks == 0 {
        return Err(ReplayError::NoCapacity);
    }
    let engine = Engine::new(EngineConfig {
        arena_bytes: capacity_blocks.div_ceil(SLOTS_PER_EXTENT) * EXTENT_BYTES,
        extent_bytes: EXTENT_BYTES,
        prefault: false,
        huge_pages: false,
        eviction,
        ..EngineConfig::default()
    })?;
    let limit_bytes = capacity_blocks * u64::from(REPLAY_BLOCK_BYTES);
    engine.set_tenant_limit(SPACE.tenant, Some(limit_bytes));
    let mut replay = Replay {
        engine,
        ids: Vec::new(),
        found: Vec::new(),
        writes: Vec::new(),
        reservations: Vec::new(),
        result: ReplayResult::default(),
    };
    for (turn, request) in requests.into_iter().enumerate() {
        replay.serve(request, turn as u64);
    }
    let stats = replay.engine.stats();
    replay.result.evictions = stats.evictions;
    Ok(replay.result)
}

struct Replay {
    engine: Engine,
    ids: Vec<BlockId>,
    found: Vec<Option<PinnedBlock>>,
    writes: Vec<PutKey>,
    reservations: Vec<Reservation>,
    result: ReplayResult,
}

impl Replay {
    fn serve(&mut self, request: &[u64], now: u64) {
        self.ids.clear();
        self.ids
            .extend(request.iter().map(|&number| request_id(number)));
        let mut stored = vec![false; request.len()];
        self.engine.exists(SPACE.space, &self.ids, now, &mut stored);
        let hits = stored.iter().take_while(|&&stored| stored).count();
        self.engine
            .get(SPACE.space, &self.ids[..hits], now, &mut self.found);
        for (block, &number) in self.found.iter().zip(request) {
            let block = block.as_ref().expect("what exists can be got");
            assert_eq!(
                block.as_slice()[..8],
                number.to_le_bytes(),
                "bytes of {number}"
            );
        }
        self.engine.release_batch(self.found.drain(..).flatten());
        self.result.hits += hits as u64;
        self.result.references += request.len() as u64;
        self.put(request, hits, now);
        let blocks = self.engine.stats().blocks;
        self.result.blocks_max = self.result.blocks_max.max(blocks);
    }

    fn put(&mut self, request: &[u64], hits: usize, now: u64) {
        self.writes.clear();
        let missing = self.ids[hits..].iter().enumerate();
        self.writes.extend(missing.map(|(step, &id)| PutKey {
            id,
            position: (hits + step) as u32,
        }));
        let write_id = now as u32;
        self.engine
            .reserve(&SPACE, &self.writes, write_id, now, &mut self.reservations);
        let numbers = request[hits..].iter();
        let slots = self.reservations.drain(..).zip(numbers);
        let written = slots.filter_map(|(reservation, number)| match reservation {
            Reservation::Write(mut slot) => {
                slot.as_mut_slice()[..8].copy_from_slice(&number.to_le_bytes());
                Some((slot, 0))
            }
            _ => None,
        });
        self.engine.commit_batch(written);
    }
}
