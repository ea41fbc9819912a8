//! Blocks stay while they are retained or pinned, within half of their tenant's memory.

use crate::support::{MIB, config, engine, exists, id, put, put_prefix, space};
use holdfast_engine::{Engine, EngineConfig, PinTerms, SpaceSpec};

/// Returns how many of the blocks are retained or released.
fn retain(engine: &Engine, blocks: std::ops::Range<u64>, is_retention: bool, until: u64) -> usize {
    let ids: Vec<_> = blocks.map(id).collect();
    let mut done = vec![false; ids.len()];
    engine.pin_for(
        1,
        &ids,
        PinTerms {
            is_retention,
            until,
        },
        0,
        &mut done,
    );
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
fn a_block_stays_until_its_pin_and_its_retention_have_ended() {
    let (engine, spec) = (engine(4), space(1, 64 << 10));
    assert!(put(&engine, &spec, id(0), 0, 0));
    for (is_retention, until) in [(true, 900), (false, 900), (true, 100), (false, 0)] {
        assert_eq!(retain(&engine, 0..1, is_retention, until), 1);
    }
    assert!(survives_a_flood(&engine, &spec, 99));
    assert!(!survives_a_flood(&engine, &spec, 100));
    assert_eq!(engine.stats().pinned_bytes, 0);
}

#[test]
fn a_tenant_retains_half_of_its_memory_and_can_still_pin() {
    let config = EngineConfig {
        pin_bytes_max: MIB / 4,
        ..config(4)
    };
    let (engine, spec) = (Engine::new(config).expect("an engine"), space(1, 64 << 10));
    put_prefix(&engine, &spec, &(0..48).map(id).collect::<Vec<_>>(), 0);
    assert_eq!(retain(&engine, 0..48, true, 100), 32);
    assert_eq!(retain(&engine, 32..48, false, 100), 4);
    assert_eq!(retain(&engine, 0..32, true, 0), 32);
    engine.set_tenant_limit(spec.tenant, Some(3 * MIB));
    assert_eq!(retain(&engine, 0..32, true, 100), 24);
}

#[test]
fn tiny_blocks_count_as_a_page_each() {
    let (engine, spec) = (engine(1), space(1, 64));
    put_prefix(&engine, &spec, &(0..1000).map(id).collect::<Vec<_>>(), 0);
    assert_eq!(retain(&engine, 0..1000, true, 100), 128);
}

#[test]
fn a_lower_quota_ends_retentions_from_the_tail_and_a_lower_share_lets_them_run_out() {
    let (engine, spec) = (engine(8), space(1, 64 << 10));
    put_prefix(&engine, &spec, &(0..64).map(id).collect::<Vec<_>>(), 0);
    assert_eq!(retain(&engine, 0..64, true, 100), 64);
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
            retain(&engine, 0..64, true, 200),
            retain(&engine, 0..64, true, 50)
        ),
        (0, 64)
    );
    engine.set_tenant_limit(spec.tenant, Some(2 * MIB));
    assert_eq!(engine.stats().pinned_bytes, MIB);
    assert!(survives_a_flood(&engine, &spec, 1));
    assert!(put(&engine, &spec, id(500), 0, 1));
}
