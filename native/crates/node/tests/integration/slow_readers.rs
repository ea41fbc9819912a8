//! Blocks that are sent by reference keep their slots until the kernel has released them.

use holdfast_wire::{KeyStatus, Kind, TransportKind};

use crate::block;
use crate::support::frames::Caller;
use crate::support::ops::keys_body;
use crate::support::rig::{BLOCK_BYTES, Rig, SPACE};
use crate::support::{eventually, id_of};

const TCP: TransportKind = TransportKind::Tcp;
/// The slots of the node's only extent.
const SLOTS: u64 = 64;

/// Returns a node that is sending blocks 0 to `count` to a caller who reads nothing.
fn sending(count: u64) -> (Rig, Caller, u32) {
    let rig = Rig::with(|config| config.engine.arena_bytes = 4 << 20);
    let blocks: Vec<_> = (0..count).map(block).collect();
    rig.open(TCP).put(1, &blocks);
    let mut reader = rig.open(TCP);
    let ids: Vec<_> = (0..count).map(id_of).collect();
    let request = reader.send(Kind::Get, &keys_body(SPACE, 0, &ids));
    eventually("the kernel has taken whole blocks", || {
        rig.counter("bytes_sent") > 2 * u64::from(BLOCK_BYTES)
    });
    (rig, reader, request)
}

/// Deletes the first blocks, and overwrites every slot that the node will give away.
fn replace(rig: &Rig, count: u64) {
    let mut writer = rig.open(TCP);
    writer.delete(&(0..count).map(id_of).collect::<Vec<_>>());
    for number in 1000..1000 + 2 * SLOTS {
        assert_eq!(writer.put(2, &[block(number)]), [KeyStatus::Stored]);
    }
}

#[test]
fn a_slow_reader_gets_its_own_blocks_although_others_have_replaced_them() {
    for count in [5, 8, 32] {
        let (rig, mut reader, request) = sending(count);
        replace(&rig, count);
        let answer = reader.answer(Kind::GetAnswer, request);
        for (number, found) in (0..).zip(reader.read_blocks(&answer, count as usize)) {
            assert!(
                found == (KeyStatus::Hit, block(number).bytes),
                "block {number} of {count}"
            );
        }
        eventually("the blocks are unpinned", || rig.is_at_rest());
    }
}

#[test]
fn a_reader_that_is_cut_off_gets_no_byte_of_the_blocks_that_follow() {
    let (rig, mut reader, request) = sending(32);
    reader.answer(Kind::GetAnswer, request);
    rig.hold_up_ms(u64::from(reader.deadline_ms) + 1_000);
    eventually("the reader is cut off", || rig.counter("readers_cut") == 1);
    eventually("the blocks are unpinned", || rig.is_at_rest());
    replace(&rig, 32);
    assert_receives_a_prefix(&mut reader);
}

#[test]
fn a_reader_that_ends_its_side_gets_no_byte_of_the_blocks_that_follow() {
    let (rig, mut reader, request) = sending(32);
    reader.answer(Kind::GetAnswer, request);
    reader.stream.shutdown_write();
    eventually("the blocks are unpinned", || rig.is_at_rest());
    replace(&rig, 32);
    assert_receives_a_prefix(&mut reader);
}

fn assert_receives_a_prefix(reader: &mut Caller) {
    let expected: Vec<u8> = (0..32).flat_map(|number| block(number).bytes).collect();
    for page in expected.chunks(4096) {
        match reader.receive(page.len()) {
            Ok(found) => assert!(found == page, "bytes of another block"),
            Err(_) => return,
        }
    }
    panic!("the connection has not ended");
}
