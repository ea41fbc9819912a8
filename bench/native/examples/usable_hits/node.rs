//! The store of one data node, on a simulated disk that writes only as many bytes as it is allowed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering::Relaxed};
use std::task::Waker;
use std::time::Duration;
use std::{io, thread};

use holdfast_checksum::crc32c;
use holdfast_engine::{BlockId, Engine, EngineConfig, Millis, PutKey, Reservation, SpaceSpec};
use holdfast_flash::disk::{Action, Completion, Disk, Operation};
use holdfast_flash::{AdmissionConfig, FlashConfig, FlashStore, Flow, Log};
use holdfast_testing::{CrashDisk, CrashImage};
use holdfast_tiers::{FetchDone, ReservedBlock, TieredStore};

/// With this size the smallest store has 36 segments, about as many as the smallest real one.
pub const BLOCK_BYTES: u32 = 32 << 10;
pub const MEMORY_BLOCKS: usize = 512;
const SEGMENT_BYTES: u64 = 4 << 20;
/// The credit of a disk that is fast enough.
const UNLIMITED: i64 = i64::MAX / 2;

struct MeteredDisk {
    disk: CrashDisk,
    credit_bytes: Arc<AtomicI64>,
}

impl Disk for MeteredDisk {
    fn size_bytes(&self) -> u64 {
        self.disk.size_bytes()
    }

    fn submit(&mut self, operations: &mut VecDeque<Operation>) -> io::Result<()> {
        let may_start = |operation: &Operation| match operation.action() {
            Action::Write { pieces, .. } if self.credit_bytes.load(Relaxed) > 0 => {
                // Only payload uses up credit, as in the baseline.
                let bytes: usize = pieces.iter().map(|piece| piece.bytes()).sum();
                let payload_bytes = bytes - bytes % BLOCK_BYTES as usize;
                self.credit_bytes.fetch_sub(payload_bytes as i64, Relaxed);
                true
            }
            action => !matches!(action, Action::Write { .. }),
        };
        let (mut started, waiting) = operations.drain(..).partition(may_start);
        *operations = waiting;
        self.disk.submit(&mut started)
    }

    fn wait(&mut self, timeout: Duration, completions: &mut Vec<Completion>) -> io::Result<()> {
        self.disk.wait(timeout, completions)
    }

    fn waker(&self) -> Waker {
        self.disk.waker()
    }
}

pub struct Node {
    log: Log,
    pub store: TieredStore,
    credit_bytes: Arc<AtomicI64>,
}

impl Node {
    pub fn new(flash_blocks: usize, write_bytes_per_s: u64) -> Self {
        let credit_bytes = Arc::new(AtomicI64::new(UNLIMITED));
        let segments = (flash_blocks as u64 * u64::from(BLOCK_BYTES)).div_ceil(SEGMENT_BYTES);
        let disk = MeteredDisk {
            disk: CrashImage::new((segments + 1) * SEGMENT_BYTES, 1).disk(),
            credit_bytes: Arc::clone(&credit_bytes),
        };
        let flash = FlashConfig {
            segment_bytes: SEGMENT_BYTES,
            batch_bytes_max: 8 * BLOCK_BYTES,
            blocks_max: 1 << 20,
            unresponsive_after_ms: 600_000,
            admission: AdmissionConfig {
                write_bytes_per_s,
                ..AdmissionConfig::default()
            },
            ..FlashConfig::default()
        };
        let (flash, log, _) = FlashStore::open_stepped(flash, Box::new(disk), 0).expect("flash");
        let memory = EngineConfig {
            arena_bytes: MEMORY_BLOCKS as u64 * u64::from(BLOCK_BYTES),
            extent_bytes: 1 << 20,
            page_slots: true,
            ..EngineConfig::default()
        };
        let memory = Engine::new(memory).expect("memory");
        let store = TieredStore::over_flash(memory, flash, 0).expect("a thread");
        Self {
            log,
            store,
            credit_bytes,
        }
    }

    /// Lets the disk write `bytes` more. Unused credit does not carry over.
    pub fn allow_writes(&self, bytes: i64) {
        let debt = self.credit_bytes.load(Relaxed).min(0);
        self.credit_bytes.store(debt + bytes, Relaxed);
    }

    /// Reads the leading blocks of a prompt as an engine does, with a prefetch and then a get.
    pub fn read(&mut self, space: u32, ids: &[BlockId], now: Millis) {
        let cold = self
            .store
            .exists(space, ids, now, &mut vec![false; ids.len()]);
        let left = Arc::new(AtomicUsize::new(cold.len()));
        let counting = Arc::clone(&left);
        let done: FetchDone = Arc::new(move |_, _| _ = counting.fetch_sub(1, Relaxed));
        self.store.prefetch(Flow::REPAIR, &cold, now, &done);
        while left.load(Relaxed) > 0 {
            self.log.turn(Duration::ZERO);
        }
        self.store.get(space, ids, now, &mut Vec::new());
    }

    pub fn put(&self, spec: &SpaceSpec, keys: &[PutKey], write_id: u32, now: Millis) {
        let mut reserved = Vec::new();
        self.store.reserve(spec, keys, write_id, now, &mut reserved);
        self.commit(reserved, 0);
    }

    /// Commits blocks of zeros, which take no memory on the simulated disk.
    pub fn commit(&self, reserved: Vec<Reservation<ReservedBlock>>, idle_ms: u64) {
        let crc = crc32c(&[0; BLOCK_BYTES as usize]);
        let blocks = reserved.into_iter().filter_map(|it| match it {
            Reservation::Write(block) => Some((block.idle_for(idle_ms), crc)),
            _ => None,
        });
        self.store.commit_batch(blocks);
    }

    /// Runs the disk until nothing waits for it, or its credit is used up.
    pub fn settle(&mut self) {
        loop {
            self.log.turn(Duration::ZERO);
            let is_waiting = self.store.stats().is_some_and(|it| it.write_back > 0);
            if self.credit_bytes.load(Relaxed) <= 0 || !(is_waiting || self.log.is_busy()) {
                return;
            }
            thread::yield_now();
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.allow_writes(UNLIMITED);
        self.settle();
    }
}
