//! Memory alone, both tiers together, and flash behind a memory that forgets everything pass the
//! suite of every chunk store.

use crate::support::{eventually, flash_config, memory};
use holdfast_engine::{BlockId, ChunkStore, Millis, PinnedBlock, PutKey, Reservation, SpaceSpec};
use holdfast_flash::FlashStore;
use holdfast_testing::CrashImage;
use holdfast_testing::conformance;
use holdfast_tiers::{ReservedBlock, TieredStore};

const DISK_BYTES: u64 = 64 << 20;

fn both() -> TieredStore {
    let disk = Box::new(CrashImage::new(DISK_BYTES, 1).disk());
    let (flash, _) = FlashStore::open(flash_config(), disk, 0).expect("an empty disk");
    TieredStore::over_flash(memory(8), flash, 0).expect("a thread")
}

#[test]
fn memory_alone() {
    conformance::run(|| TieredStore::in_memory(memory(8)));
}

#[test]
fn memory_over_flash() {
    conformance::run(both);
}

#[test]
fn flash_below_a_memory_that_forgets() {
    conformance::run(|| Forgetful(both()));
}

/// Answers every question from flash: memory has forgotten the blocks by then.
struct Forgetful(TieredStore);

impl Forgetful {
    fn forget(&self, space: u32, ids: &[BlockId]) {
        eventually("everything written", || {
            let stats = self.0.stats().expect("flash");
            stats.write_back == 0 && stats.write_back_bytes == 0 && stats.flash.queued == 0
        });
        let memory = self.0.memory();
        memory.delete(space, ids, &mut vec![false; ids.len()]);
    }
}

impl ChunkStore for Forgetful {
    type Block = PinnedBlock;
    type Slot = ReservedBlock;

    fn exists(&self, space: u32, ids: &[BlockId], now: Millis, out: &mut [bool]) {
        self.forget(space, ids);
        self.0.exists(space, ids, now, out);
    }

    fn get(&self, space: u32, ids: &[BlockId], now: Millis, out: &mut Vec<Option<PinnedBlock>>) {
        self.forget(space, ids);
        ChunkStore::get(&self.0, space, ids, now, out);
    }

    fn reserve(
        &self,
        spec: &SpaceSpec,
        writes: &[PutKey],
        write_id: u32,
        now: Millis,
        out: &mut Vec<Reservation<ReservedBlock>>,
    ) {
        let ids: Vec<BlockId> = writes.iter().map(|write| write.id).collect();
        self.forget(spec.space, &ids);
        self.0.reserve(spec, writes, write_id, now, out);
    }

    fn delete(&self, space: u32, ids: &[BlockId], out: &mut [bool]) {
        self.forget(space, ids);
        ChunkStore::delete(&self.0, space, ids, out);
    }

    fn drop_space(&self, space: u32) {
        self.0.drop_space(space);
    }
}
