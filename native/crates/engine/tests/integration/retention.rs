//! Blocks stay while any holder retains them, within half of their tenant's memory.

use crate::support::{MIB, config, engine, exists, id, put, put_prefix, space};
use holdfast_engine::{Engine, EngineConfig, PinTerms, SpaceSpec};

/// Returns how many of the blocks are retained or released.
fn retain(engine: &Engine, blocks: std::ops::Range<u64>, holder: u32, until: u64) -> usize {
    let ids: Vec<_> = blocks.map(id).collect();
    let mut done = vec![false; ids.len()];
    engine.pin_for(1, &ids, PinTerms { holder, until }, 0, &mut done);
    done.into_iter().take_while(|done| *done).count()
}

fn survives_a_flood(engine: &Engine, spec: &SpaceSpec, now: u64) -> bool {
    for number in 0..1000 {
        put(
            engine,
            spec,
            id(1_000_000 * (now + 1) + number),
            number,
            now,
        );
    }
    exists(engine, spec, &[id(0)], now)[0]
}

#[test]
fn a_block_stays_until_its_last_holder_is_gone() {
    let (engine, spec) = (engine(4), space(1, 64 << 10));
    assert!(put(&engine, &spec, id(0), 0, 0));
    for (holder, until) in [
        (1, 900),
        (2, 900),
        (0, 900),
        (2, 100),
        (1, 0),
        (0, 0),
        (3, 0),
    ] {
        assert_eq!(retain(&engine, 0..1, holder, until), 1);
    }
    assert!(survives_a_flood(&engine, &spec, 99));
    assert!(!survives_a_flood(&engine, &spec, 100));
    assert_eq!(engine.stats().pinned_bytes, 0);
}

#[test]
fn holders_beyond_those_that_are_told_apart_end_with_their_time() {
    let (engine, spec) = (engine(4), space(1, 64 << 10));
    assert!(put(&engine, &spec, id(0), 0, 0));
    for until in [100, 0] {
        (1..1000).for_each(|holder| assert_eq!(retain(&engine, 0..1, holder, until), 1));
    }
    assert!(survives_a_flood(&engine, &spec, 99));
    assert!(!survives_a_flood(&engine, &spec, 100));
}

#[test]
fn a_tenant_retains_half_of_its_memory_and_can_still_pin() {
    let config = EngineConfig {
        pin_bytes_max: MIB / 4,
        ..config(4)
    };
    let (engine, spec) = (Engine::new(config).expect("an engine"), space(1, 64 << 10));
    put_prefix(&engine, &spec, &(0..48).map(id).collect::<Vec<_>>(), 0);
    assert_eq!(retain(&engine, 0..48, 1, 100), 32);
    assert_eq!(retain(&engine, 32..48, 0, 100), 4);
    assert_eq!(retain(&engine, 0..32, 1, 0), 32);
    engine.set_tenant_limit(spec.tenant, Some(3 * MIB));
    assert_eq!(retain(&engine, 0..32, 2, 100), 24);
}

#[test]
fn tiny_blocks_count_as_a_page_each() {
    let (engine, spec) = (engine(1), space(1, 64));
    put_prefix(&engine, &spec, &(0..1000).map(id).collect::<Vec<_>>(), 0);
    assert_eq!(retain(&engine, 0..1000, 1, 100), 128);
}

#[test]
fn a_lower_quota_ends_retentions_from_the_tail_and_a_lower_share_lets_them_run_out() {
    let (engine, spec) = (engine(8), space(1, 64 << 10));
    put_prefix(&engine, &spec, &(0..64).map(id).collect::<Vec<_>>(), 0);
    assert_eq!(retain(&engine, 0..64, 1, 100), 64);
    assert!(put(
        &engine,
        &SpaceSpec {
            tenant: 99,
            ..space(2, 64 << 10)
        },
        id(0),
        0,
        0
    ));
    assert_eq!(
        (
            retain(&engine, 0..64, 2, 200),
            retain(&engine, 0..64, 2, 50)
        ),
        (0, 64)
    );
    engine.set_tenant_limit(spec.tenant, Some(2 * MIB));
    assert_eq!(engine.stats().pinned_bytes, MIB);
    assert!(survives_a_flood(&engine, &spec, 1));
    assert!(put(&engine, &spec, id(500), 0, 1));
}
