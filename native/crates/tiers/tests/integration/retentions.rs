//! Named retentions: what they share, how they end, and how they come back after a restart.

use std::ops::Range;

use holdfast_tiers::{Holder, PinOrder, TieredStore};
use holdfast_wire::KeyStatus::{self, Busy, Full, Hit, Miss};

use crate::support::{Bed, SPACE, eventually, ids, spec};

/// Half of the bed's memory, in blocks.
const LIMIT: u64 = 64;

fn holder(name: &str) -> Holder {
    Holder {
        tenant: spec().tenant,
        space: SPACE,
        name: name.as_bytes().to_vec(),
    }
}

fn numbers(range: Range<u64>) -> Vec<u64> {
    range.collect()
}

/// Returns a bed with blocks in memory and on flash.
fn bed_with(blocks: Range<u64>) -> Bed {
    let bed = Bed::new(64);
    store(&bed, blocks);
    bed
}

fn store(bed: &Bed, blocks: Range<u64>) {
    for some in numbers(blocks).chunks(8) {
        bed.put(&spec(), some);
        bed.settle();
    }
}

/// Retains blocks for so many milliseconds, or releases them with 0.
fn retain(bed: &Bed, name: &str, blocks: Range<u64>, duration_ms: u64) -> Vec<KeyStatus> {
    let order = PinOrder {
        space: SPACE,
        holder: Some(holder(name)),
        until: bed.now + duration_ms,
    };
    bed.store.pin(&order, &ids(&numbers(blocks)), bed.now).0
}

fn listed(bed: &Bed) -> Vec<(String, u32)> {
    let (page, has_more) = bed.store.retentions(&holder(""), bed.now);
    assert!(!has_more);
    let running = page.into_iter().filter(|it| !it.is_released);
    running
        .map(|it| (String::from_utf8(it.name).expect("text"), it.blocks))
        .collect()
}

fn pinned_blocks(store: &TieredStore) -> u64 {
    store.memory().stats().pinned_bytes / u64::from(spec().block_bytes)
}

#[test]
fn a_retention_waits_for_a_head_on_flash_before_it_takes_the_tail() {
    let bed = bed_with(1..4);
    bed.forget(&spec(), &[2]);
    assert_eq!(retain(&bed, "one", 1..5, 1000), [Hit, Busy, Busy, Miss]);
}

#[test]
fn a_shared_block_stays_until_the_last_of_many_holders_is_gone() {
    let mut bed = bed_with(0..4);
    for number in 0..40 {
        assert_eq!(retain(&bed, &number.to_string(), 0..4, 9000), [Hit; 4]);
    }
    assert_eq!(retain(&bed, "short", 0..2, 100), [Hit; 2]);
    for number in 0..40 {
        assert_eq!(pinned_blocks(&bed.store), 4);
        let released = bed.store.release_all(&holder(&number.to_string()), bed.now);
        assert_eq!(released.blocks, 4);
    }
    assert_eq!(pinned_blocks(&bed.store), 2);
    bed.now += 100;
    bed.store.sweep_retentions(bed.now);
    assert_eq!(pinned_blocks(&bed.store), 0);
    bed.store.sweep_retentions(bed.now + 9000);
    assert_eq!(bed.store.save_retentions(bed.now), []);
}

#[test]
fn a_short_request_neither_drops_nor_shortens_and_old_blocks_end_in_their_time() {
    let mut bed = bed_with(0..12);
    retain(&bed, "one", 0..8, 1000);
    retain(&bed, "one", 0..2, 10);
    retain(&bed, "one", 8..12, 2000);
    for (passed_ms, blocks) in [(999, 12), (1, 4)] {
        bed.now += passed_ms;
        bed.store.sweep_retentions(bed.now);
        assert_eq!(listed(&bed), [("one".to_owned(), blocks)]);
    }
}

#[test]
fn the_longest_idle_holder_gives_way_and_a_prompt_never_displaces_itself() {
    let bed = bed_with(0..100);
    retain(&bed, "renewed", 0..30, 9000);
    retain(&bed, "idle", 30..60, 9000);
    retain(&bed, "renewed", 0..1, 9000);
    assert_eq!(retain(&bed, "new", 60..90, 10), [Hit; 30]);
    assert_eq!(
        listed(&bed),
        [("new".to_owned(), 30), ("renewed".to_owned(), 30)]
    );
    assert_eq!(retain(&bed, "absent", 500..600, 10), [Miss; 100]);
    assert_eq!(pinned_blocks(&bed.store), 60);
    assert_eq!(retain(&bed, "long", 0..LIMIT, 10), [Hit; LIMIT as usize]);
    assert_eq!(retain(&bed, "long", LIMIT..LIMIT + 2, 10), [Full; 2]);
    assert_eq!(listed(&bed), [("long".to_owned(), LIMIT as u32)]);
    bed.store.memory().verify();
}

#[test]
fn holders_of_one_block_are_bounded_in_number() {
    let bed = bed_with(0..1);
    for number in 0..1000 {
        assert_eq!(retain(&bed, &format!("{number:04}"), 0..1, 9000), [Hit]);
    }
    let kept = listed(&bed);
    assert!((100..300).contains(&kept.len()), "{}", kept.len());
    assert_eq!(kept.last(), Some(&("0999".to_owned(), 1)));
}

#[test]
fn restored_blocks_are_pinned_when_the_node_has_them_unless_they_were_released() {
    let bed = bed_with(0..40);
    retain(&bed, "kept", 0..20, 9000);
    retain(&bed, "released", 20..30, 9000);
    retain(&bed, "ended", 30..40, 500);
    let saved = bed.store.save_retentions(bed.now);
    bed.delete(&[19]);
    let bed = bed.restart();
    bed.store.restore_retentions(saved, 500, bed.now);
    bed.store.release_all(&holder("released"), bed.now);
    bed.store.sweep_retentions(bed.now);
    let has_pinned = |blocks| {
        bed.store.pin_restored(bed.now);
        listed(&bed) == [("kept".to_owned(), blocks)]
    };
    eventually("the blocks on flash", || has_pinned(19));
    store(&bed, 19..20);
    eventually("the rebuilt block", || has_pinned(20));
    assert_eq!(pinned_blocks(&bed.store), 20);
    assert_eq!(
        bed.store.retentions(&holder(""), bed.now).0[0].left_ms,
        8500
    );
}

#[test]
fn flash_keeps_its_copy_of_a_retained_block() {
    let bed = bed_with(0..8);
    retain(&bed, "one", 0..4, 9000);
    for first in (100..2500).step_by(200) {
        store(&bed, first..first + 200);
        bed.store.sweep_retentions(bed.now);
    }
    let found = bed.restart().exists(&numbers(0..8));
    assert_eq!(found, [[true; 4], [false; 4]].concat());
}
