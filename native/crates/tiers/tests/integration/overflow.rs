//! Blocks are read from flash also while every extent of the arena is held by other block sizes.

use crate::support::{Bed, SPACE, WAIT_MAX, id, ids, is_whole, spec};
use holdfast_engine::{PinnedBlock, SpaceSpec};
use holdfast_testing::CrashImage;
use holdfast_tiers::Fetched;

/// A store with an arena of one extent of 1 MiB, these blocks on flash, and a block of another size
/// that holds the extent.
fn crowded(numbers: &[u64]) -> (Bed, Vec<Option<PinnedBlock>>) {
    let bed = Bed::open(&CrashImage::new(64 << 20, 1), 1, 1_000_000);
    for numbers in numbers.chunks(8) {
        bed.put_below(&spec(), numbers);
    }
    let other = SpaceSpec {
        space: SPACE + 1,
        block_bytes: 5000,
        ..spec()
    };
    assert_eq!(bed.put(&other, &[1]), 1);
    let mut held = Vec::new();
    bed.store.get(other.space, &ids(&[1]), bed.now, &mut held);
    assert!(held[0].is_some());
    (bed, held)
}

#[test]
fn overflow_buffers_are_bounded_and_come_back() {
    let numbers: Vec<u64> = (0..20).collect();
    let (bed, _held) = crowded(&numbers);
    for _ in 0..2 {
        let ends = bed.fetch(&bed.cold(&numbers));
        let ends = numbers.iter().map(|_| ends.recv_timeout(WAIT_MAX));
        let ends: Vec<_> = ends.map(|end| end.expect("an end")).collect();
        let mut hits = 0;
        for (key, fetched) in &ends {
            match fetched {
                Fetched::Block(block) => {
                    assert!(!block.is_in_arena());
                    assert!(is_whole(block.as_slice(), u64::from(*key)));
                    hits += 1;
                }
                other => assert!(matches!(other, Fetched::Busy), "{other:?}"),
            }
        }
        assert_eq!(hits, 16, "as many bytes as the arena has");
        drop(ends);
        // The store's thread has let go of the last buffer once it has answered a later request.
        bed.delete(&[999]);
    }
}

#[test]
fn a_block_that_is_deleted_while_it_is_read_is_absent() {
    let (bed, _held) = crowded(&[1]);
    bed.image.with_faults(|faults| faults.stalled = true);
    let ends = bed.fetch(&bed.cold(&[1]));
    let store = &bed.store;
    store.delete(SPACE, &[id(1)], bed.now, &mut [false], Box::new(|_| {}));
    bed.image.with_faults(|faults| faults.stalled = false);
    let (_, fetched) = ends.recv_timeout(WAIT_MAX).expect("an end");
    assert!(matches!(fetched, Fetched::Absent), "{fetched:?}");
}
