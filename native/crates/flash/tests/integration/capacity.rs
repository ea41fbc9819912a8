//! A store that is full of durable blocks stays usable, and tenants stay within their limits.

use std::sync::Arc;

use crate::support::{Stepped, block, id, spec};
use holdfast_engine::{PutKey, SpaceSpec};
use holdfast_flash::layout::Geometry;
use holdfast_flash::{
    Append, AppendDone, AppendFailure, AppendRefused, Appended, Durability, FlashConfig,
    RecordChange,
};
use holdfast_testing::CrashImage;
use holdfast_wire::{Record, RecordKey, Stamp};

const DURABLE: Durability = Durability::Durable;
const SEGMENT_BYTES: u64 = 33 << 17;

fn config() -> FlashConfig {
    FlashConfig {
        segment_bytes: SEGMENT_BYTES,
        batch_bytes_max: 1 << 20,
        durable_percent: 100,
        unresponsive_after_ms: 120_000,
        ..FlashConfig::default()
    }
}

/// A durable space for each block size.
fn sized(block_bytes: u32) -> SpaceSpec {
    SpaceSpec {
        block_bytes,
        ..spec(2 * block_bytes + 1)
    }
}

/// A store of ten segments and the durable blocks that it has acknowledged.
struct Model {
    bed: Stepped,
    stored: Vec<(SpaceSpec, u64)>,
    next: u64,
    random: u64,
}

impl Model {
    fn new(seed: u64) -> Self {
        let geometry = Geometry::new(SEGMENT_BYTES, 10).expect("a geometry");
        let image = CrashImage::new(geometry.disk_bytes(), seed);
        Self {
            bed: Stepped::open(config(), &image, 1_000_000)
                .expect("a store")
                .0,
            stored: Vec::new(),
            next: 0,
            random: seed,
        }
    }

    fn draw(&mut self, below: usize) -> usize {
        self.random = (self.random.wrapping_mul(6_364_136_223_846_793_005)).wrapping_add(1);
        (self.random >> 33) as usize % below
    }

    /// Puts one block and waits for it; false if the store is full.
    fn put(&mut self, spec: SpaceSpec) -> bool {
        self.next += 1;
        match self.bed.append(&spec, DURABLE, &[self.next], 1).remove(0) {
            Appended::Queued => self.bed.settle(),
            Appended::Refused(AppendRefused::DurableFull { .. }) => return false,
            other => panic!("{other:?}"),
        }
        match self.bed.ends.try_iter().last().expect("an end").1 {
            Ok(()) => self.stored.push((spec, self.next)),
            Err(AppendFailure::NoSpace) => return false,
            Err(other) => panic!("{other:?}"),
        }
        true
    }

    fn fill(&mut self, spec: SpaceSpec) -> usize {
        (0..100_000).take_while(|_| self.put(spec)).count()
    }

    /// Writes stamped tombstones, waits for them and returns their keys.
    fn delete(&mut self, space: u32, numbers: &[u64]) -> Vec<(RecordKey, Stamp)> {
        let stamp = Stamp {
            epoch: 1,
            counter: 1,
        };
        let ids: Vec<_> = numbers.iter().map(|&number| id(number)).collect();
        let records = self.bed.store.records(space, &ids).expect("a disk");
        let to = Record::tombstone(stamp);
        let changes = ids.iter().zip(records);
        let changes: Vec<_> = changes
            .map(|(&id, from)| RecordChange { id, from, to })
            .collect();
        let (sender, end) = std::sync::mpsc::channel();
        let done = Box::new(move |result| sender.send(result).expect("a receiver"));
        let applied = (self.bed.store).change_records(space, &changes, self.bed.now, done);
        assert!(applied.iter().all(|applied| *applied));
        self.bed.settle();
        assert_eq!(end.try_recv(), Ok(Ok(())), "{:?}", self.bed.store.stats());
        let key = |id| (RecordKey::new(space, id), stamp);
        ids.iter().map(key).collect()
    }

    fn delete_any(&mut self) -> SpaceSpec {
        let at = self.draw(self.stored.len());
        let (spec, number) = self.stored.swap_remove(at);
        self.delete(spec.space, &[number]);
        spec
    }

    fn crash(mut self) -> Self {
        let seed = self.draw(1 << 30) as u64;
        let bed = self.bed.crash(config(), seed).0;
        Self { bed, ..self }
    }

    fn assert_whole(&mut self) {
        for &(spec, number) in &self.stored {
            self.bed.assert_whole(spec.space, number, "acknowledged");
        }
    }

    fn repair(&mut self, spec: SpaceSpec) -> Appended {
        self.next += 1;
        let append = Append {
            tag: self.next,
            key: PutKey {
                id: id(self.next),
                position: 0,
            },
            age_ms: 0,
            stamp: Stamp::ZERO,
            is_repair: true,
            flow: holdfast_flash::Flow::REPAIR,
            block: Box::new(block(self.next, 1, spec.block_bytes)),
        };
        let done: AppendDone = Arc::new(|_, result| assert_eq!(result, Ok(())));
        let mut out = Vec::new();
        (self.bed.store).append(&spec, DURABLE, vec![append], self.bed.now, &done, &mut out);
        self.bed.settle();
        out.remove(0)
    }
}

#[test]
fn every_deleted_block_makes_room_for_another_also_across_restarts() {
    for block_bytes in [
        20_000,
        (64 << 10) + 32,
        256 << 10,
        850_000,
        (1 << 20) - 4096,
    ] {
        let mut model = Model::new(block_bytes.into());
        model.fill(sized(block_bytes));
        let stats = model.bed.store.stats();
        let unused_bytes = stats.durable_limit_bytes - stats.durable.live_bytes;
        assert!(unused_bytes < u64::from(block_bytes) + 4096, "{stats:?}");
        for round in 0..crate::support::rounds(60, 240) {
            let spec = model.delete_any();
            assert!(model.put(spec), "{block_bytes} bytes, round {round}");
            if round % 50 == 49 {
                model = model.crash();
            }
        }
        model.assert_whole();
    }
}

#[test]
fn blocks_of_mixed_sizes_never_block_deletes() {
    let sizes = [4096, 70_000, 300_000, 850_000, (1 << 20) - 4096];
    let mut model = Model::new(2);
    for _ in 0..600 {
        let size = sizes[model.draw(sizes.len())];
        if !model.put(sized(size)) {
            let stats = model.bed.store.stats();
            assert!(stats.durable.live_bytes * 100 > stats.durable_limit_bytes * 85);
            model.delete_any();
            model.delete_any();
        }
    }
    model.assert_whole();
}

#[test]
fn puts_deletes_and_cache_writes_overlap_with_cleaning() {
    for (seed, block_bytes) in (0..6).zip([40_000, (128 << 10) + 32, 512 << 10].repeat(2)) {
        let (durable, mut model) = (sized(block_bytes), Model::new(seed));
        let capacity = model.fill(durable);
        model.bed.image.with_faults(|faults| faults.slow = true);
        let mut deletes = Vec::new();
        for _ in 0..4000 {
            if model.stored.len() > capacity * 9 / 10 && model.draw(3) == 0 {
                let at = model.draw(model.stored.len());
                let (_, number) = model.stored.swap_remove(at);
                deletes.push(model.bed.delete(durable.space, &[number]).1);
            }
            model.next += 2;
            model.bed.append(&durable, DURABLE, &[model.next & !1], 1);
            if model.draw(8) == 0 {
                (model.bed).append(&spec(2), Durability::Cache, &[model.next | 1], 1);
            }
            model.bed.turn();
            for (number, result) in model.bed.ends.try_iter() {
                assert_eq!(result, Ok(()), "seed {seed}, block {number}");
                model
                    .stored
                    .extend((number % 2 == 0).then_some((durable, number)));
            }
        }
        model.bed.settle();
        assert!(deletes.iter().all(|end| end.try_recv() == Ok(Ok(()))));
        assert!(deletes.len() > 40, "seed {seed}: {}", deletes.len());
        model.crash().assert_whole();
    }
}

#[test]
fn power_losses_during_cleaning_do_not_jam_a_full_store() {
    let spec = sized(256 << 10);
    let mut model = Model::new(3);
    let capacity = model.fill(spec);
    for _ in 0..25 {
        for _ in 0..8 {
            model.delete_any();
        }
        // Several in a row, each before the cleaning after the last one has ended.
        let numbers: Vec<u64> = (model.next + 1..model.next + 9).collect();
        model.next += 8;
        for _ in 0..5 {
            let operations = model.draw(40) as u64;
            (model.bed.image).with_faults(|faults| faults.operations_left = Some(operations));
            model.bed.append(&spec, DURABLE, &numbers, 1);
            model.bed.settle();
            model = model.crash();
        }
        model.delete(spec.space, &numbers);
        model.fill(spec);
        assert_eq!(model.stored.len(), capacity);
        (model.bed).put(&crate::support::spec(2), Durability::Cache, &[model.next]);
    }
    model.assert_whole();
}

#[test]
fn collected_tombstones_give_their_room_back_in_a_full_store() {
    let spec = sized(64 << 10);
    let mut model = Model::new(4);
    model.fill(spec);
    for round in 1..=150 {
        let absent: Vec<u64> = (0..1000).map(|number| round << 32 | number).collect();
        let tombstones = model.delete(spec.space, &absent);
        model.bed.store.collect_tombstones(&tombstones);
        // Only the newest block is replaced, so that old segments have nothing dead in them.
        let (_, newest) = model.stored.pop().expect("a block");
        model.delete(spec.space, &[newest]);
        assert!(model.put(spec), "round {round}");
    }
    model.assert_whole();
}

#[test]
fn cache_blocks_use_what_durable_ones_do_not() {
    let (durable, cache) = (sized(256 << 10), spec(2));
    let mut model = Model::new(5);
    let put_cache = |model: &mut Model, first: u64| {
        for first in (first..first + 1000).step_by(50) {
            let numbers: Vec<u64> = (first..first + 50).collect();
            model.bed.put(&cache, Durability::Cache, &numbers);
        }
        model.bed.store.stats().cache.live_bytes
    };
    model.fill(durable);
    assert!(put_cache(&mut model, 0) > 0);
    while model.stored.len() > 10 {
        model.delete_any();
    }
    assert!(put_cache(&mut model, 1000) > 5 * SEGMENT_BYTES);
    model.assert_whole();
}

#[test]
fn repair_has_a_little_room_in_a_store_that_callers_have_filled() {
    let spec = sized(64 << 10);
    let mut model = Model::new(6);
    let capacity = model.fill(spec);
    let repaired = (0..capacity).take_while(|_| model.repair(spec) == Appended::Queued);
    let repaired = repaired.count();
    assert!((2..=4).contains(&(repaired * 100 / capacity)), "{repaired}");
    model.delete_any();
}

#[test]
fn a_tenant_keeps_no_more_durable_blocks_than_its_limit() {
    let (durable, cache) = (sized(64 << 10), spec(2));
    let limit_bytes = 1 << 20;
    let mut model = Model::new(7);
    (model.bed.store).set_tenant_limit(durable.tenant, Some(limit_bytes));
    model.bed.put(&cache, Durability::Cache, &[1, 2, 3]);
    // One at a time, with single turns between them: blocks count in every stage of their write.
    let full = Appended::Refused(AppendRefused::TenantFull { limit_bytes });
    for number in 1000..1030 {
        let appended = model.bed.append(&durable, DURABLE, &[number], 1).remove(0);
        assert_eq!(appended == full, number >= 1016, "{number}: {appended:?}");
        model.bed.turn();
    }
    model.bed.settle();
    assert_eq!(model.bed.found(2, &[1, 2, 3]), [false; 3]);
    let again = model.bed.append(&durable, DURABLE, &[1000], 1);
    assert_eq!(again, [Appended::Present]);
    model.delete(durable.space, &[1000]);
    assert!(model.put(durable));
    assert_eq!(model.repair(durable), Appended::Queued);
    let other = SpaceSpec {
        tenant: 2,
        ..sized(4096)
    };
    assert!(model.put(other));
}

#[test]
fn a_block_that_waits_for_flash_expires_no_later_for_it() {
    let expiring = SpaceSpec {
        ttl_s: 64,
        ..spec(2)
    };
    let mut bed = Model::new(8).bed;
    let born = bed.now + 900;
    let append = Append {
        tag: 1,
        key: PutKey {
            id: id(1),
            position: 0,
        },
        age_ms: 200,
        stamp: Stamp::ZERO,
        is_repair: false,
        flow: holdfast_flash::Flow::REPAIR,
        block: Box::new(block(1, 1, expiring.block_bytes)),
    };
    let (done, cache): (AppendDone, _) = (Arc::new(|_, _| {}), Durability::Cache);
    (bed.store).append(
        &expiring,
        cache,
        vec![append],
        born + 200,
        &done,
        &mut Vec::new(),
    );
    bed.settle();
    for (age_ms, is_there) in [(62_000, true), (64_000, false)] {
        bed.now = born + age_ms;
        assert_eq!(bed.found(2, &[1]), [is_there]);
    }
}
