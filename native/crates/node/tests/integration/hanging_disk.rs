//! A disk that hangs costs what lies on it alone: blocks in memory are served on.

use holdfast_testing::CrashImage;
use holdfast_wire::limits::DEADLINE_MS_MAX;
use holdfast_wire::{BlockId, KeyStatus, Kind, TransportKind};

use crate::block;
use crate::durable::store;
use crate::support::ops::keys_body;
use crate::support::rig::{BLOCK_BYTES, Rig, SPACE};
use crate::support::{eventually, id_of};

const TRANSPORTS: [TransportKind; 2] = [TransportKind::Tcp, TransportKind::SharedMemory];
/// What the answers to a tenant may hold, blocks; half of it for one connection.
const PINS: u64 = 8;

/// A node with blocks 0 to 15 on flash alone and 100 to 103 in memory.
fn node(image: &CrashImage) -> Rig {
    let blocks = |numbers: std::ops::Range<u64>| numbers.map(block).collect::<Vec<_>>();
    let rig = Rig::over(store(image, 0), |_| {});
    let stored = rig.open(TransportKind::Tcp).put(1, &blocks(0..16));
    assert_eq!(stored, [KeyStatus::Stored; 16]);
    drop(rig);
    let rig = Rig::over(store(image, 0), |config| {
        config.pin_bytes_max = PINS * u64::from(BLOCK_BYTES);
    });
    let stored = rig.open(TransportKind::Tcp).put(1, &blocks(100..104));
    assert_eq!(stored, [KeyStatus::Stored; 4]);
    rig
}

fn ids(numbers: &[u64]) -> Vec<BlockId> {
    numbers.iter().map(|&number| id_of(number)).collect()
}

#[test]
fn what_waits_for_a_hanging_disk_makes_no_block_in_memory_busy() {
    for transport in TRANSPORTS {
        let image = CrashImage::new(64 << 20, 1);
        let rig = node(&image);
        image.with_faults(|faults| faults.stalled = true);
        let mut callers = [(); 3].map(|()| rig.open(transport));
        let [first, second, _] = &mut callers;
        (first.deadline_ms, second.deadline_ms) = (DEADLINE_MS_MAX, DEADLINE_MS_MAX);
        first.send(Kind::Get, &keys_body(SPACE, 0, &ids(&[0, 1, 2, 3])));
        // A block in memory waits with the one on flash that was asked for together with it.
        second.send(Kind::Get, &keys_body(SPACE, 0, &ids(&[4, 100])));
        second.send(Kind::Pin, &keys_body(SPACE, 60_000, &ids(&[5, 6])));
        eventually("as many reads as the tenant may have", || {
            rig.stats().flash.expect("flash").reads == 7
        });
        for caller in &mut callers {
            let found = caller.get(&ids(&[7, 100, 101, 102, 103]));
            let statuses: Vec<_> = found.iter().map(|(status, _)| *status).collect();
            assert_ne!(statuses[0], KeyStatus::Hit);
            assert_eq!(statuses[1..], [KeyStatus::Hit; 4], "{transport:?}");
        }
        image.with_faults(|faults| faults.stalled = false);
        drop(callers);
        eventually("nothing held", || rig.is_at_rest());
    }
}
