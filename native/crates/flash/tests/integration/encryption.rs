//! Encrypted stores: their master keys, their trailers, and blocks that cleaning moves.

use std::collections::VecDeque;
use std::time::Duration;

use holdfast_engine::SpaceSpec;
use holdfast_flash::disk::{Action, Disk, Operation, Span};
use holdfast_flash::{
    AppendFailure, Durability, FlashConfig, FlashError, Key, PageMemory, ReadFailure,
};
use holdfast_testing::CrashImage;

use crate::support::{BLOCK_BYTES, Stepped, config, spec};

const SEGMENTS: u64 = 8;
const DURABLE: u32 = 3;

fn with_keys(keys: &[u8]) -> FlashConfig {
    FlashConfig {
        master_keys: keys.iter().map(|byte| Key::new([*byte; 32])).collect(),
        ..config()
    }
}

fn image_with_a_block(keys: &[u8], seed: u64) -> CrashImage {
    let mut bed = Stepped::create(with_keys(keys), SEGMENTS, seed);
    bed.put(&spec(DURABLE), Durability::Durable, &[1]);
    bed.image.clone()
}

fn open(keys: &[u8], image: &CrashImage) -> Result<Stepped, FlashError> {
    Stepped::open(with_keys(keys), image, 2_000_000).map(|(bed, _)| bed)
}

#[test]
fn a_wrong_or_missing_key_is_refused_and_nothing_is_lost() {
    let image = image_with_a_block(&[1], 1);
    assert!(matches!(open(&[], &image), Err(FlashError::KeyMissing)));
    assert!(matches!(open(&[2, 3], &image), Err(FlashError::KeyWrong)));
    let mut bed = open(&[1], &image).expect("the right key");
    bed.assert_whole(DURABLE, 1, "after the refusals");

    let plain = image_with_a_block(&[], 1);
    assert!(matches!(open(&[1], &plain), Err(FlashError::NotEncrypted)));
    let mut bed = open(&[], &plain).expect("no key");
    bed.assert_whole(DURABLE, 1, "without encryption");
}

#[test]
fn a_rotation_survives_a_crash_and_retires_the_old_key() {
    for seed in 0..24 {
        let image = image_with_a_block(&[1], seed);
        image.with_faults(|faults| match seed % 2 {
            0 => faults.writes_failing = 1,
            _ => faults.syncs_failing = 1,
        });
        assert!(open(&[2, 1], &image).is_err());
        image.crash(seed);
        drop(open(&[2, 1], &image).expect("both keys"));
        assert!(matches!(open(&[1], &image), Err(FlashError::KeyWrong)));
        // Each copy of the superblock serves alone, also if only its wrapped key is damaged.
        image.flip(seed % 2 * 4096 + 100);
        let mut bed = open(&[2], &image).expect("the new key");
        bed.assert_whole(DURABLE, 1, "after the rotation");
    }
}

#[test]
fn a_changed_tag_is_detected_although_the_checksum_matches() {
    let mut bed = Stepped::create(with_keys(&[1]), SEGMENTS, 1);
    bed.put(&spec(DURABLE), Durability::Durable, &[1, 2]);
    // The first payload follows the heads of its segment and its batch; its salt has 16 bytes.
    let tag_at = 2 * 4096 + u64::from(BLOCK_BYTES) + 16;
    for segment in 1..=SEGMENTS {
        bed.image.flip(segment * config().segment_bytes + tag_at);
    }
    assert_eq!(bed.read(DURABLE, 1), Some(Err(ReadFailure::Corrupt)));
    bed.assert_whole(DURABLE, 2, "its neighbour");
}

#[test]
fn blocks_of_every_size_survive_cleaning_and_a_restart() {
    let mut bed = Stepped::create(with_keys(&[1]), SEGMENTS, 1);
    let largest = bed.store.block_bytes_max();
    let sizes = [1, 4064, 4065, 4096, 65_536, largest];
    let spaces = (5..).step_by(2).zip(sizes);
    for (space, block_bytes) in spaces.clone() {
        let sized = SpaceSpec {
            block_bytes,
            ..spec(space)
        };
        bed.put(&sized, Durability::Durable, &[u64::from(space)]);
    }
    for round in 1..40 {
        let numbers: Vec<u64> = (round * 100..round * 100 + 25).collect();
        bed.put(&spec(DURABLE), Durability::Durable, &numbers);
        bed.delete(DURABLE, &numbers);
        bed.settle();
    }
    assert!(bed.store.stats().counters.reinserted >= sizes.len() as u64);
    let (mut bed, _) = bed.crash(with_keys(&[1]), 1);
    for (space, _) in spaces {
        bed.assert_whole(space, space.into(), "after cleaning");
    }
}

#[test]
fn a_reused_buffer_leaves_no_plaintext_on_the_disk() {
    let mut bed = Stepped::create(with_keys(&[1]), SEGMENTS, 1);
    let sized = |space, block_bytes| SpaceSpec {
        block_bytes,
        ..spec(space)
    };
    // Both sizes take 16 pages. The read leaves its plaintext in a buffer, of which the next write
    // needs 4,000 bytes less.
    bed.put(&sized(5, 65_504), Durability::Durable, &[1]);
    let (plaintext, _) = bed.read(5, 1).expect("a block").expect("its bytes");
    bed.put(&sized(7, 61_504), Durability::Durable, &[2]);
    let mut image = PageMemory::new(((SEGMENTS + 1) * config().segment_bytes) as usize);
    let (offset, into) = (0, Span::of_mut(&mut image));
    // SAFETY: `image` outlives the disk, which is dropped before `image` is read.
    let read = unsafe { Operation::new(0, Action::Read { offset, into }) };
    let (mut disk, mut completions) = (bed.image.disk(), Vec::new());
    disk.submit(&mut VecDeque::from([read])).expect("a disk");
    disk.wait(Duration::ZERO, &mut completions).expect("a disk");
    drop(disk);
    assert!(completions[0].result.is_ok() && image.iter().any(|byte| *byte != 0));
    let tail = &plaintext[65_472..];
    assert!(!image.chunks(32).any(|bytes| bytes == tail));
}

/// Queues blocks that a worker must encrypt, and stops before their write has begun.
fn sealing() -> Stepped {
    let mut bed = Stepped::create(with_keys(&[1]), SEGMENTS, 1);
    bed.put(&spec(DURABLE), Durability::Durable, &[1]);
    bed.append(&spec(DURABLE), Durability::Durable, &[2, 3, 4, 5, 6], 7);
    bed.turn();
    bed
}

#[test]
fn a_log_that_is_abandoned_ends_the_blocks_that_it_was_encrypting() {
    let bed = sealing();
    bed.log.abandon();
    let ends: Vec<_> = bed.ends.try_iter().map(|(_, end)| end).collect();
    assert_eq!(ends, [Err(AppendFailure::Failed); 5]);
    assert_eq!(bed.store.stats().queued_bytes, 0);
}
