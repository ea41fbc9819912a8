//! A small store over a disk in memory that can fail, for tests.
#![allow(dead_code, reason = "every test file uses its own part of it")]

use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use holdfast_checksum::crc32c;
use holdfast_engine::{
    BlockId, Engine, EngineConfig, Millis, PinnedBlock, PutKey, Reservation, SpaceSpec,
};
use holdfast_flash::{FlashConfig, FlashStore, OpenReport};
use holdfast_testing::CrashImage;
use holdfast_tiers::{Cold, FetchDone, Fetched, TieredStore};

/// How long a test waits for anything before it fails.
pub const WAIT_MAX: Duration = Duration::from_secs(120);
/// Blocks of whole pages, which are read straight into their slots.
pub const BLOCK_BYTES: u32 = 64 << 10;
pub const SPACE: u32 = 9;
/// The calendar is so much ahead of the tests' time.
pub const AHEAD_MS: u64 = 1_700_000_000_000;

pub fn spec() -> SpaceSpec {
    SpaceSpec {
        tenant: 5,
        space: SPACE,
        block_bytes: BLOCK_BYTES,
        ttl_s: 0,
        priority: 0,
    }
}

pub fn id(number: u64) -> BlockId {
    let mut id = [0x5A; 16];
    id[..8].copy_from_slice(&number.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_be_bytes());
    id[8..].copy_from_slice(&number.wrapping_mul(0xD1B5_4A32_D192_ED03).to_be_bytes());
    id
}

pub fn ids(numbers: &[u64]) -> Vec<BlockId> {
    numbers.iter().map(|&number| id(number)).collect()
}

/// An engine of so many mebibytes.
pub fn memory(arena_mib: u64) -> Engine {
    Engine::new(EngineConfig {
        arena_bytes: arena_mib << 20,
        extent_bytes: 1 << 20,
        prefault: false,
        huge_pages: false,
        page_slots: true,
        ..EngineConfig::default()
    })
    .expect("a small engine")
}

pub fn flash_config() -> FlashConfig {
    FlashConfig {
        segment_bytes: 4 << 20,
        batch_bytes_max: 1 << 20,
        durable_percent: 50,
        // A busy machine is no silent disk.
        unresponsive_after_ms: 60_000,
        ..FlashConfig::default()
    }
}

/// Waits until `condition` holds.
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let end = Instant::now() + WAIT_MAX;
    while !condition() {
        assert!(Instant::now() < end, "in vain waited for: {what}");
        std::thread::yield_now();
    }
}

pub struct Bed {
    pub store: TieredStore,
    pub image: CrashImage,
    pub now: Millis,
    pub report: OpenReport,
}

impl Bed {
    /// Memory of 8 MiB over so many mebibytes of flash.
    pub fn new(flash_mib: u64) -> Self {
        Self::open(&CrashImage::new(flash_mib << 20, 1), 8, 1_000_000)
    }

    pub fn open(image: &CrashImage, arena_mib: u64, now: Millis) -> Self {
        let disk = Box::new(image.disk());
        let (flash, report) =
            FlashStore::open(flash_config(), disk, now + AHEAD_MS).expect("a store");
        let store = TieredStore::over_flash(memory(arena_mib), flash, AHEAD_MS).expect("a thread");
        Self {
            store,
            image: image.clone(),
            now,
            report,
        }
    }

    /// Stops the store in good order and opens it again with empty memory.
    pub fn restart(self) -> Self {
        let Self {
            store, image, now, ..
        } = self;
        drop(store);
        Self::open(&image, 8, now)
    }

    /// The process and the power end; what was not synced may be lost.
    pub fn crash(self, seed: u64) -> Self {
        let Self {
            store, image, now, ..
        } = self;
        image.crash(seed);
        store.close(Duration::ZERO);
        drop(store);
        Self::open(&image, 8, now)
    }

    /// Puts blocks, each filled with bytes of its own; how many were stored.
    pub fn put(&self, spec: &SpaceSpec, numbers: &[u64]) -> usize {
        self.put_as(7, spec, numbers)
    }

    /// The same by a put of this number.
    pub fn put_as(&self, write_id: u32, spec: &SpaceSpec, numbers: &[u64]) -> usize {
        let keys: Vec<PutKey> = (0..)
            .zip(numbers)
            .map(|(position, &number)| PutKey {
                id: id(number),
                position,
            })
            .collect();
        let mut out = Vec::new();
        self.store
            .reserve(spec, &keys, write_id, self.now, &mut out);
        let reservations = out.into_iter().zip(numbers);
        let reservations = reservations.filter_map(|(reservation, &number)| match reservation {
            Reservation::Write(mut reserved) => {
                fill(reserved.as_mut_slice(), number);
                let crc = crc32c(reserved.as_mut_slice());
                Some((reserved, crc))
            }
            _ => None,
        });
        let reservations: Vec<_> = reservations.collect();
        let visible = self.store.commit_batch(reservations);
        visible.into_iter().filter(|visible| *visible).count()
    }

    /// Waits until everything that is to be written was.
    pub fn settle(&self) {
        eventually("everything written", || {
            let stats = self.store.stats().expect("flash");
            stats.write_back == 0 && stats.write_back_bytes == 0 && stats.flash.queued == 0
        });
    }

    /// Puts blocks that lie on flash alone then.
    pub fn put_below(&self, spec: &SpaceSpec, numbers: &[u64]) {
        for numbers in numbers.chunks(32) {
            assert_eq!(self.put(spec, numbers), numbers.len());
            self.settle();
            self.forget(spec, numbers);
        }
    }

    /// Lets memory forget blocks, as by eviction.
    pub fn forget(&self, spec: &SpaceSpec, numbers: &[u64]) {
        let mut there = vec![false; numbers.len()];
        let memory = self.store.memory();
        memory.delete(spec.space, &ids(numbers), &mut there);
    }

    pub fn exists(&self, numbers: &[u64]) -> Vec<bool> {
        let mut out = vec![false; numbers.len()];
        self.store.exists(SPACE, &ids(numbers), self.now, &mut out);
        out
    }

    /// Which blocks memory itself has.
    pub fn in_memory(&self, numbers: &[u64]) -> Vec<bool> {
        let mut out = vec![false; numbers.len()];
        let memory = self.store.memory();
        memory.exists(SPACE, &ids(numbers), self.now, &mut out);
        out
    }

    /// Reads blocks and looks at their bytes; which were there.
    pub fn get(&self, numbers: &[u64]) -> Vec<bool> {
        let mut out: Vec<Option<PinnedBlock>> = Vec::new();
        let store = &self.store;
        store.read(SPACE, &ids(numbers), self.now, WAIT_MAX, &mut out);
        let blocks = out.iter().zip(numbers);
        let there = blocks.map(|(block, &number)| {
            block
                .as_ref()
                .is_some_and(|block| is_whole(block.as_slice(), number))
        });
        there.collect()
    }

    /// What of these blocks is on flash alone.
    pub fn cold(&self, numbers: &[u64]) -> Vec<Cold> {
        let mut out = Vec::new();
        self.store.get(SPACE, &ids(numbers), self.now, &mut out)
    }

    /// Begins to read blocks.
    pub fn fetch(&self, cold: &[Cold]) -> Receiver<(u32, Fetched)> {
        let (sender, ends) = channel();
        let done: FetchDone = Arc::new(move |key, fetched| {
            let _ = sender.send((key, fetched));
        });
        self.store.fetch(cold, self.now, &done);
        ends
    }

    /// Deletes blocks and waits until they cannot come back.
    pub fn delete(&self, numbers: &[u64]) -> Vec<bool> {
        let mut there = vec![false; numbers.len()];
        let (sender, end) = channel();
        let done = Box::new(move |result| {
            let _ = sender.send(result);
        });
        let store = &self.store;
        store.delete(SPACE, &ids(numbers), self.now, &mut there, done);
        let _ = end.recv_timeout(WAIT_MAX).expect("an end of the delete");
        there
    }
}

/// Fills a block with bytes that follow from its number.
pub fn fill(bytes: &mut [u8], number: u64) {
    for (place, byte) in bytes.iter_mut().enumerate() {
        *byte = (number as usize * 31 + place / 97) as u8;
    }
}

/// Whether a block has the bytes of its number.
pub fn is_whole(bytes: &[u8], number: u64) -> bool {
    let mut expected = vec![0; bytes.len()];
    fill(&mut expected, number);
    bytes == expected
}
