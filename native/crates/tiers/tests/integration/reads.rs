//! Blocks that have left memory come back from flash: once for all who want them, without washing
//! out what is in use, and never after they were deleted.

use crate::support::{Bed, SPACE, WAIT_MAX, eventually, id, ids, memory, spec};
use holdfast_engine::SpaceSpec;
use holdfast_testing::CrashImage;
use holdfast_tiers::{Fetched, TieredStore};

#[test]
fn what_has_left_memory_is_read_back() {
    let bed = Bed::new(64);
    bed.put_below(&spec(), &[1, 2, 3]);
    assert_eq!(bed.exists(&[1, 2, 3, 4]), [true, true, true, false]);
    assert_eq!(bed.in_memory(&[1]), [false]);
    assert_eq!(bed.get(&[3, 4, 1]), [true, false, true]);
    assert_eq!(
        bed.put(&spec(), &[1, 2]),
        0,
        "present blocks need no payload"
    );
}

#[test]
fn hits_of_flash_are_what_was_asked_for_and_not_what_checks_read() {
    let bed = Bed::new(64);
    bed.put_below(&spec(), &[1, 2, 3]);
    let verified = bed.store.verify_flash(0, u64::MAX, WAIT_MAX);
    assert_eq!(verified.expect("flash").blocks, 3);
    assert_eq!(bed.store.stats().expect("flash").hits, 0);
    assert_eq!(bed.get(&[1, 2, 4]), [true, true, false]);
    assert_eq!(bed.store.stats().expect("flash").hits, 2);
}

#[test]
fn blocks_that_are_no_whole_pages_are_read_back_as_well() {
    let bed = Bed::new(64);
    // A large chunk of a stripe, in a slot of whole pages, and small blocks, which land beside it.
    for (space, block_bytes) in [(10, (64 << 10) + 32), (11, 5000), (12, 64)] {
        let odd = SpaceSpec {
            space,
            block_bytes,
            ..spec()
        };
        bed.put_below(&odd, &[1, 2]);
        let mut out = Vec::new();
        let store = &bed.store;
        store.read(space, &ids(&[2, 1]), bed.now, WAIT_MAX, &mut out);
        for (block, number) in out.iter().zip([2, 1]) {
            let block = block.as_ref().expect("a stored block");
            assert_eq!(block.block_bytes(), block_bytes as usize);
            assert!(crate::support::is_whole(block.as_slice(), number));
        }
    }
}

#[test]
fn nothing_comes_into_memory_from_behind_a_block() {
    let bed = Bed::new(64);
    let odd = SpaceSpec {
        block_bytes: (64 << 10) + 32,
        ..spec()
    };
    bed.put_below(&odd, &[1]);
    // The last page of the first block, where the disk may have kept what was there before.
    let last_page = (4 << 20) + (2 + 16) * 4096;
    bed.image.flip(last_page + 1000);
    let mut out = Vec::new();
    let store = &bed.store;
    store.read(SPACE, &ids(&[1]), bed.now, WAIT_MAX, &mut out);
    let block = out[0].as_ref().expect("a stored block");
    // SAFETY: The pinned slot is padded to whole pages, so it includes this page.
    let page = unsafe { std::slice::from_raw_parts(block.as_ptr().add(64 << 10), 4096) };
    assert!(page[32..].iter().all(|byte| *byte == 0));
}

#[test]
fn a_block_is_read_once_for_all_who_want_it() {
    let bed = Bed::new(64);
    bed.put_below(&spec(), &[1]);
    bed.image.with_faults(|faults| faults.stalled = true);
    let cold = bed.cold(&[1]);
    let waiting: Vec<_> = (0..5).map(|_| bed.fetch(&cold)).collect();
    assert_eq!(bed.store.stats().expect("flash").reads, 1);
    bed.image.with_faults(|faults| faults.stalled = false);
    for ends in waiting {
        let (key, fetched) = ends.recv_timeout(WAIT_MAX).expect("an end");
        assert_eq!(key, 0);
        assert!(matches!(fetched, Fetched::Block(_)), "{fetched:?}");
    }
    assert_eq!(bed.store.stats().expect("flash").flash.counters.reads, 1);
}

#[test]
fn a_scan_leaves_memory_as_it_is_and_a_second_use_stays() {
    let bed = Bed::new(64);
    let scanned: Vec<u64> = (1000..1200).collect();
    bed.put_below(&spec(), &scanned);
    // Memory holds 128 blocks, and is full of others.
    let used: Vec<u64> = (0..128).collect();
    bed.put(&spec(), &used);
    bed.settle();
    let count = |there: Vec<bool>| there.into_iter().filter(|there| *there).count();
    let before = count(bed.in_memory(&used));
    for number in &scanned {
        assert_eq!(bed.get(&[*number]), [true]);
    }
    let after = count(bed.in_memory(&used));
    assert!(after + 2 >= before, "{before} were in memory, {after} are");
    assert_eq!(count(bed.in_memory(&scanned)), 0);
    assert_eq!(bed.get(&[1100]), [true]);
    assert_eq!(bed.in_memory(&[1100]), [true], "used for the second time");
}

#[test]
fn a_deleted_block_does_not_come_back_by_a_read_under_way() {
    let bed = Bed::new(64);
    bed.put_below(&spec(), &[1, 2]);
    let cold = bed.cold(&[1, 2]);
    bed.image.with_faults(|faults| faults.stalled = true);
    let ends = bed.fetch(&cold);
    let mut there = [false];
    let store = &bed.store;
    store.delete(SPACE, &[id(1)], bed.now, &mut there, Box::new(|_| {}));
    assert_eq!(there, [true]);
    assert!(bed.cold(&[1]).is_empty(), "nobody finds it any more");
    bed.image.with_faults(|faults| faults.stalled = false);
    let mut ended: Vec<_> = (0..2)
        .map(|_| ends.recv_timeout(WAIT_MAX).expect("an end"))
        .collect();
    ended.sort_by_key(|(key, _)| *key);
    assert!(matches!(ended[0].1, Fetched::Absent));
    assert!(matches!(ended[1].1, Fetched::Block(_)));
    assert_eq!(bed.exists(&[1, 2]), [false, true]);
    assert_eq!(bed.in_memory(&[1]), [false]);
    // A read that begins after the delete, by a place that was found before it.
    let late = bed.fetch(&cold[..1]);
    let (_, fetched) = late.recv_timeout(WAIT_MAX).expect("an end");
    assert!(matches!(fetched, Fetched::Absent));
    assert_eq!(bed.exists(&[1]), [false]);
}

#[test]
fn a_block_put_again_is_read_while_a_read_of_the_deleted_one_hangs() {
    let bed = Bed::new(64);
    bed.put_below(&spec(), &[1]);
    bed.image.with_faults(|faults| faults.reads_stalled = true);
    let deleted = bed.fetch(&bed.cold(&[1]));
    assert_eq!(bed.delete(&[1]), [true]);
    assert_eq!(bed.put_as(8, &spec(), &[1]), 1);
    bed.settle();
    bed.forget(&spec(), &[1]);
    let again = bed.fetch(&bed.cold(&[1]));
    bed.image.with_faults(|faults| faults.reads_stalled = false);
    let (_, fetched) = again.recv_timeout(WAIT_MAX).expect("an end");
    assert!(matches!(fetched, Fetched::Block(_)), "{fetched:?}");
    let (_, fetched) = deleted.recv_timeout(WAIT_MAX).expect("an end");
    assert!(matches!(fetched, Fetched::Absent), "{fetched:?}");
    assert_eq!(bed.exists(&[1]), [true]);
}

#[test]
fn a_group_that_has_left_does_not_come_back_by_a_read_under_way() {
    let bed = Bed::new(64);
    let numbers: Vec<u64> = (0..20).collect();
    bed.put_below(&spec(), &numbers[..10]);
    bed.put(&spec(), &numbers[10..]);
    let cold = bed.cold(&numbers[..10]);
    bed.image.with_faults(|faults| faults.stalled = true);
    let ends = bed.fetch(&cold);
    let mut cursor = 0;
    loop {
        cursor = bed.store.retain_groups(cursor, 1000, 1, &|_, _| false);
        if cursor == 0 {
            break;
        }
    }
    bed.image.with_faults(|faults| faults.stalled = false);
    for _ in &cold {
        let (_, fetched) = ends.recv_timeout(WAIT_MAX).expect("an end");
        assert!(matches!(fetched, Fetched::Absent), "{fetched:?}");
    }
    assert_eq!(bed.exists(&numbers), [false; 20]);
    let bed = bed.restart();
    assert_eq!(bed.exists(&numbers), [false; 20]);
}

#[test]
fn what_memory_can_never_take_is_on_flash_for_nobody() {
    let image = CrashImage::new(64 << 20, 1);
    let bed = Bed::open(&image, 8, 1_000_000);
    bed.put_below(&spec(), &[1]);
    let store = &bed.store;
    store.set_tenant_limit(5, Some(4096));
    assert_eq!(bed.exists(&[1]), [false]);
    assert_eq!(bed.get(&[1]), [false]);
    assert_eq!(bed.put(&spec(), &[1]), 0);
    store.set_tenant_limit(5, None);
    assert_eq!(bed.get(&[1]), [true]);
}

#[test]
fn a_list_tells_what_is_in_memory_and_on_flash() {
    let bed = Bed::new(64);
    bed.put_below(&spec(), &[1, 2]);
    bed.put(&spec(), &[3, 4]);
    let mut listed = Vec::new();
    let mut cursor = 0;
    loop {
        let store = &bed.store;
        cursor = store.list(cursor, 1, 1, &|_| true, bed.now, &mut listed);
        if cursor == 0 {
            break;
        }
    }
    let mut found: Vec<_> = listed.iter().map(|block| block.id).collect();
    found.sort_unstable();
    found.dedup();
    let mut expected = ids(&[1, 2, 3, 4]);
    expected.sort_unstable();
    assert_eq!(found, expected);
}

#[test]
fn memory_alone_has_nothing_below() {
    let store = TieredStore::in_memory(memory(1));
    let mut out = Vec::new();
    assert!(store.get(SPACE, &ids(&[1]), 0, &mut out).is_empty());
    assert!(store.stats().is_none());
    eventually("a delete ends at once", || {
        let mut there = [false];
        let told = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
        let telling = std::sync::Arc::clone(&told);
        let done = Box::new(move |_| telling.store(true, std::sync::atomic::Ordering::Relaxed));
        store.delete(SPACE, &ids(&[1]), 0, &mut there, done);
        told.load(std::sync::atomic::Ordering::Relaxed)
    });
}

#[test]
fn each_tier_reports_what_a_space_occupies() {
    let bed = Bed::new(64);
    bed.put_below(&spec(), &[1, 2, 3]);
    assert_eq!(bed.get(&[1]), [true]);
    let usage = |blocks: u64| holdfast_engine::SpaceUsage {
        tenant: spec().tenant,
        space: spec().space,
        used_bytes: blocks * u64::from(spec().block_bytes),
    };
    assert_eq!(bed.store.memory().stats().spaces, [usage(1)]);
    assert_eq!(bed.store.stats().expect("flash").flash.spaces, [usage(3)]);
}
