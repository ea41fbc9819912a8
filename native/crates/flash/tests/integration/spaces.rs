//! A restart finds the blocks of deleted spaces again, and the index holds only so many spaces.

use holdfast_engine::SpaceSpec;
use holdfast_flash::{Durability, FlashConfig, FlashError};

use crate::support::{Stepped, config, spec};

const SPACES_MAX: u32 = 16_383;

/// Fills the index with spaces, deletes one, and writes a durable block of a new space.
fn after_a_deleted_space(durability: Durability) -> Stepped {
    let mut bed = Stepped::create(config(), 120, 1);
    for number in 10..10 + SPACES_MAX {
        let small = SpaceSpec {
            block_bytes: 64,
            ..spec(number)
        };
        bed.put(&small, durability, &[number.into()]);
    }
    bed.store.drop_space(10);
    bed.store.sweep(bed.now, 0, SPACES_MAX);
    bed.put(&spec(3), Durability::Durable, &[1]);
    bed
}

#[test]
fn a_restart_drops_the_cache_to_make_room_for_durable_blocks() {
    let (mut bed, _) = after_a_deleted_space(Durability::Cache).crash(config(), 2);
    bed.assert_whole(3, 1, "after the restart");
}

#[test]
fn a_store_does_not_open_without_all_its_durable_blocks() {
    let image = after_a_deleted_space(Durability::Durable).image;
    let refused = Stepped::open(config(), &image, 1_000_000).err();
    assert!(matches!(refused, Some(FlashError::IndexFull)));
}

#[test]
fn a_restart_leaves_out_the_spaces_that_are_known_to_be_deleted() {
    for durability in [Durability::Cache, Durability::Durable] {
        // Space 10 was deleted, and those above 11 are newer than the list.
        let known = FlashConfig {
            known_spaces: vec![3, 11],
            ..config()
        };
        let (mut bed, _) = after_a_deleted_space(durability).crash(known, 2);
        bed.assert_whole(3, 1, "after the restart");
        bed.assert_whole(12, 12, "a newer space");
        assert_eq!(bed.found(10, &[10]), [false]);
    }
}
