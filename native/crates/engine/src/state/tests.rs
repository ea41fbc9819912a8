use super::{KeyResult, Put, Step};
use crate::{Engine, EngineConfig, PutKey, Reservation, SpaceSpec};

const EXTENT_BYTES: u64 = 1 << 20;

fn spec(tenant: u32, block_bytes: u32) -> SpaceSpec {
    SpaceSpec {
        tenant,
        space: tenant,
        block_bytes,
        ttl_s: 0,
        priority: 0,
    }
}

fn keys(count: u32) -> Vec<PutKey> {
    let key = |position| PutKey {
        id: holdfast_testing::request_id(u64::from(position)),
        position,
    };
    (0..count).map(key).collect()
}

/// Two extents full of blocks of tenant 1.
fn full_engine() -> Engine {
    let config = EngineConfig {
        arena_bytes: 2 * EXTENT_BYTES,
        extent_bytes: EXTENT_BYTES,
        huge_pages: false,
        ..EngineConfig::default()
    };
    let engine = Engine::new(config).expect("a small engine");
    fill(&engine, &spec(1, 256), 8192);
    engine
}

/// Stores so many blocks of a space.
fn fill(engine: &Engine, spec: &SpaceSpec, count: u32) {
    let mut out = Vec::new();
    engine.reserve(spec, &keys(count), 1, 0, &mut out);
    let slots = out.drain(..).map(|result| match result {
        Reservation::Write(slot) => (slot, 0),
        other => panic!("expected room for a block, got {other:?}"),
    });
    assert!(engine.commit_batch(slots).into_iter().all(|stored| stored));
}

#[test]
fn a_put_that_is_refused_half_way_leaves_the_extent_that_it_was_emptying() {
    let engine = full_engine();
    let (small, one) = (spec(2, 256), keys(1));
    let mut put = Put::new(&small, &one, 2, 0);
    assert!(matches!(engine.state().advance_put(&mut put), Step::Again));
    let (extent, _) = put.draining.expect("an extent that is being emptied");
    assert!(engine.state().extents.extent(extent).draining);
    // Meanwhile the space is recreated with another block size.
    engine.drop_space(2);
    let mut out = Vec::new();
    engine.reserve(&spec(2, 512), &one, 3, 0, &mut out);
    assert!(matches!(out[0], Reservation::Write(_)));
    assert!(matches!(engine.state().advance_put(&mut put), Step::Done));
    assert!(!engine.state().extents.extent(extent).draining);
    drop(out);
    engine.verify();
}

#[test]
fn a_put_leaves_an_extent_alone_that_others_took_while_it_was_emptying_it() {
    let engine = full_engine();
    let (late, one) = (spec(2, 256), keys(1));
    let mut put = Put::new(&late, &one, 2, 0);
    assert!(matches!(engine.state().advance_put(&mut put), Step::Again));
    let (extent, _) = put.draining.expect("an extent that is being emptied");
    // Meanwhile what is left in it is deleted, and a third tenant fills it.
    let state = engine.state();
    let records = state.extents.extent(extent).records.as_slice().iter();
    let left = records.filter(|record| record.is_visible());
    let left: Vec<_> = left.map(|record| record.id).collect();
    drop(state);
    engine.delete(1, &left, &mut vec![false; left.len()]);
    fill(&engine, &spec(3, 256), 4096);
    // Every tenant has its share now and has pinned it, so that none gives anything.
    let ids: Vec<_> = keys(8192).iter().map(|key| key.id).collect();
    for space in [1, 3] {
        engine.pin(space, &ids, 1000, 0, &mut vec![false; ids.len()]);
    }
    assert!(matches!(engine.state().advance_put(&mut put), Step::Done));
    assert!(matches!(put.results[..], [KeyResult::Busy]));
    assert_eq!(engine.stats().blocks, 8192);
    engine.verify();
}

#[test]
fn pins_that_come_late_keep_no_extent_from_another_tenant() {
    let engine = full_engine();
    let (other, one) = (spec(2, 256), keys(1));
    let mut put = Put::new(&other, &one, 2, 0);
    let mut step = engine.state().advance_put(&mut put);
    assert!(matches!(step, Step::Again));
    let ids: Vec<_> = keys(8192).iter().map(|key| key.id).collect();
    engine.pin(1, &ids, 1000, 0, &mut vec![false; ids.len()]);
    while matches!(step, Step::Again) {
        step = engine.state().advance_put(&mut put);
    }
    assert!(matches!(step, Step::Move(_)), "the extent is empty");
    assert!(engine.stats().pins_ended > 0);
    engine.verify();
}
