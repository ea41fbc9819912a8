//! A few blocks that are pinned or being read do not hold much memory.

use std::collections::HashMap;
use std::thread;

use crate::support::{MIB, count, engine, get, id, is_filled, put, put_prefix, space};
use holdfast_engine::{Engine, SpaceSpec};

const FOREVER: u64 = 1 << 40;

fn pin(engine: &Engine, spec: &SpaceSpec, number: u64) -> bool {
    let mut done = [false];
    engine.pin(spec.space, &[id(number)], FOREVER, 0, &mut done);
    done[0]
}

fn is_intact(engine: &Engine, spec: &SpaceSpec, number: u64) -> bool {
    get(engine, spec, id(number), 0).is_some_and(|block| is_filled(block.as_slice(), number))
}

/// Fills an engine with blocks of 64 KiB, whose numbers go through its extents 16 at a time.
fn filled(extents: u64) -> (Engine, SpaceSpec) {
    let (engine, spec) = (engine(extents), space(1, 64 << 10));
    for number in 0..16 * extents {
        assert!(put(&engine, &spec, id(number), number, 0));
    }
    (engine, spec)
}

#[test]
fn scattered_blocks_leave_the_rest_of_the_arena_to_any_tenant_without_an_eviction() {
    for (tenant, is_pinned) in [(1, true), (1, false), (2, true)] {
        let (engine, small) = filled(16);
        for number in 0..256 {
            if number % 32 != 0 && number % 32 != 17 {
                engine.delete(1, &[id(number)], &mut [false]);
            } else if is_pinned {
                assert!(pin(&engine, &small, number));
            }
        }
        let large = SpaceSpec {
            tenant,
            ..space(2, 512 << 10)
        };
        let ids: Vec<_> = (0..30).map(id).collect();
        assert_eq!(put_prefix(&engine, &large, &ids, 0), 30);
        let mut kept = (0..256).filter(|number| number % 32 == 0 || number % 32 == 17);
        assert!(kept.all(|number| is_intact(&engine, &small, number)));
        let stats = engine.stats();
        assert_eq!((stats.evictions, stats.pins_ended), (0, 0));
        assert_eq!(stats.pinned_bytes, u64::from(is_pinned) * MIB);
        engine.verify();
    }
}

#[test]
fn pinned_blocks_of_more_sizes_than_extents_share_an_extent() {
    let engine = engine(3);
    let spaces: Vec<_> = (1..=12)
        .map(|number| space(number, number * 3000))
        .collect();
    for spec in &spaces {
        let number = spec.space.into();
        assert!(put(&engine, spec, id(number), number, 0));
        assert!(pin(&engine, spec, number));
    }
    assert!(put(&engine, &space(13, MIB as u32), id(0), 0, 0));
    assert!(
        spaces
            .iter()
            .all(|it| is_intact(&engine, it, it.space.into()))
    );
    engine.verify();
    for spec in &spaces {
        engine.drop_space(spec.space);
    }
    engine.sweep(0, usize::MAX);
    let stats = engine.stats();
    assert_eq!((stats.pinned_bytes, stats.used_bytes), (0, MIB));
}

#[test]
fn a_batch_fills_all_extents_but_the_one_that_the_pins_need() {
    let sizes = [4 << 10, 8 << 10, 16 << 10, 32 << 10];
    for order in [[0, 1, 2, 3], [3, 2, 1, 0], [2, 0, 3, 1], [1, 3, 0, 2]] {
        let engine = engine(4);
        let spaces = order.map(|at| space(at as u32 + 1, sizes[at]));
        for spec in &spaces {
            let number = spec.space.into();
            assert!(put(&engine, spec, id(number), number, 0) && pin(&engine, spec, number));
        }
        let ids: Vec<_> = (0..40).map(id).collect();
        let stored = put_prefix(&engine, &space(5, 64 << 10), &ids, 0);
        assert_eq!(stored, 40, "{order:?}");
        assert!((spaces.iter()).all(|it| is_intact(&engine, it, it.space.into())));
        engine.verify();
    }
}

#[test]
fn pins_end_only_if_they_are_few_and_nothing_else_makes_room() {
    for (pinned, is_stored) in [(2, true), (8, false)] {
        let (engine, small) = filled(1);
        assert!((0..pinned).all(|number| pin(&engine, &small, number)));
        assert_eq!(put(&engine, &space(2, 4096), id(0), 0, 0), is_stored);
        assert_eq!(engine.stats().pins_ended, if is_stored { 2 } else { 0 });
        engine.verify();
    }
}

#[test]
fn a_write_in_progress_is_no_reason_to_end_a_pin() {
    let (engine, small) = (engine(2), space(1, 4096));
    assert!(put(&engine, &small, id(0), 0, 0) && pin(&engine, &small, 0));
    let writing = crate::support::reserve(&engine, &space(2, 2048), &[id(1)], 1, 0);
    assert!(!put(&engine, &space(3, 1024), id(2), 2, 0));
    drop(writing);
    assert!(put(&engine, &space(3, 1024), id(2), 2, 0));
    assert!(is_intact(&engine, &small, 0));
}

#[test]
fn readers_that_overlap_in_every_extent_keep_no_block_size_out() {
    let (engine, busy) = filled(4);
    let read_all = |place: u64| -> Vec<_> {
        let numbers = (0..4).map(|extent| 16 * extent + place);
        numbers.map(|it| get(&engine, &busy, id(it), 0)).collect()
    };
    let first = read_all(0);
    assert!(!put(&engine, &space(2, 4096), id(0), 0, 0));
    assert!(put(&engine, &busy, id(100), 100, 0), "its class goes on");
    let second = read_all(1);
    assert!(is_filled(first[0].as_ref().expect("a hit").as_slice(), 0));
    drop(first);
    assert!(put(&engine, &space(2, 4096), id(0), 0, 0));
    drop(second);
    engine.verify();
}

#[test]
fn an_extent_is_not_kept_for_a_put_that_is_never_repeated() {
    let (engine, busy) = filled(2);
    let readers = [0, 16].map(|number| get(&engine, &busy, id(number), 0));
    assert!(!put(&engine, &space(2, 4096), id(0), 0, 0));
    drop(readers);
    assert!((100..115).all(|number| put(&engine, &busy, id(number), number, 1000)));
    assert_eq!(engine.stats().blocks, 32);
    engine.verify();
}

#[test]
fn a_block_that_moves_behind_the_cursor_is_still_dropped_with_its_group() {
    let (engine, small) = filled(2);
    assert!([0, 1, 31].iter().all(|&it| pin(&engine, &small, it)));
    let mut cursor = engine.retain_groups(0, 16, 1, &|_, _| true);
    assert!(put(&engine, &space(2, 4096), id(0), 0, 0));
    while cursor != 0 {
        cursor = engine.retain_groups(cursor, 16, 1, &|space, _| space != 1);
    }
    assert_eq!(count(&engine, &small, [31], 0), 0);
    engine.verify();
}

#[test]
fn readers_see_pinned_blocks_whole_while_they_move() {
    let (engine, small) = filled(4);
    thread::scope(|scope| {
        let mover = scope.spawn(|| {
            for round in 0..300 {
                let other = space(2, 512 << 10);
                put_prefix(&engine, &other, &[1, 2, 3, 4, 5, 6].map(id), 0);
                engine.drop_space(2);
                for number in 0..64 {
                    put(&engine, &small, id(number), number, 0);
                    let until = if (number + round) % 16 == 0 {
                        FOREVER
                    } else {
                        0
                    };
                    engine.pin(1, &[id(number)], until, 0, &mut [false]);
                }
            }
        });
        for number in (0..64).cycle().take_while(|_| !mover.is_finished()) {
            let block = get(&engine, &small, id(number), 0);
            assert!(block.is_none_or(|block| is_filled(block.as_slice(), number)));
        }
    });
    engine.verify();
    assert_eq!(engine.stats().pins, 0);
}

/// Returns how many pins were made, and how many of them ended early.
fn run_mix(seed: u64, extents: u64, sizes: u32) -> (u64, u64) {
    println!("seed {seed}, {extents} extents, {sizes} sizes");
    let mut state = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
    let mut below = |bound: u64| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 33) % bound
    };
    let mut size = || (1024 << below(9)) + below(1000) as u32;
    let spaces: Vec<_> = (1..=sizes).map(|number| space(number, size())).collect();
    let (engine, mut pinned) = (engine(extents), HashMap::<u64, SpaceSpec>::new());
    let (mut next, mut pins) = (0, 0);
    for _ in 0..40 {
        let spec = spaces[below(sizes.into()) as usize];
        let blocks = 1 + below((2 * MIB / u64::from(spec.block_bytes)).min(200));
        let (pin_one_in, is_deleted) = (1 + below(40), below(2) == 0);
        for number in next..next + blocks {
            assert!(put(&engine, &spec, id(number), number, 0), "block {number}");
            let pinned_bytes = engine.stats().pinned_bytes + u64::from(spec.block_bytes);
            if below(pin_one_in) == 0 && 4 * pinned_bytes < extents * MIB {
                assert!(pin(&engine, &spec, number));
                pinned.insert(number, spec);
                pins += 1;
            }
        }
        for number in (next..next + blocks).filter(|it| is_deleted && !pinned.contains_key(it)) {
            engine.delete(spec.space, &[id(number)], &mut [false]);
        }
        next += blocks;
        for number in (0..next).filter(|_| below(20) == 0) {
            if let Some(spec) = pinned
                .get(&number)
                .filter(|it| is_intact(&engine, it, number))
            {
                engine.delete(spec.space, &[id(number)], &mut [false]);
                pinned.remove(&number);
            }
        }
        engine.verify();
    }
    let lost = pinned
        .iter()
        .filter(|&(&it, spec)| !is_intact(&engine, spec, it));
    let ended = engine.stats().pins_ended;
    assert_eq!(
        lost.count() as u64,
        ended,
        "every other pinned block is whole"
    );
    (pins, ended)
}

#[test]
fn every_put_succeeds_in_random_mixes_of_sizes_pins_and_deletes() {
    for seed in 0..8 {
        let (pins, ended) = run_mix(seed, 16, 6);
        assert!(pins > 0 && ended == 0, "{ended} of {pins} pins ended");
        // With more sizes than extents, pins may have to end.
        println!("{:?}", run_mix(seed, 1 + seed, 20));
    }
}

#[test]
fn a_pin_in_the_least_recently_used_size_does_not_keep_a_new_size_small() {
    let engine = engine(16);
    let (retained, old) = (space(1, 8 << 10), space(2, 32 << 10));
    assert!(put(&engine, &retained, id(0), 0, 0) && pin(&engine, &retained, 0));
    for number in 0..1024 {
        assert!(put(&engine, &old, id(number), number, 0));
    }
    let new = space(3, 256 << 10);
    for number in 0..32 {
        assert!(put(&engine, &new, id(number), number, 0));
    }
    assert_eq!(count(&engine, &new, 0..32, 0), 32);
    assert!(is_intact(&engine, &retained, 0));
    engine.verify();
}
