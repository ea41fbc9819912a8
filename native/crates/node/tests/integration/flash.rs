//! A node whose blocks lie on flash alone, as after a restart, serves them over every transport.

use std::collections::HashMap;
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::support::ops::{Block, keys_body, listed};
use crate::support::rig::{BLOCK_BYTES, GROUPS, Rig, SPACE, TENANT};
use crate::support::{bytes_of, eventually, id_of};
use holdfast_node::{FlashSettings, NodeConfig};
use holdfast_wire::{KeyStatus, Kind, TransportKind};

const TRANSPORTS: [TransportKind; 2] = [TransportKind::Tcp, TransportKind::SharedMemory];
const HIT: KeyStatus = KeyStatus::Hit;

static NEXT_FILE: AtomicU64 = AtomicU64::new(0);

/// A flash file that goes with this value.
struct Flash(PathBuf);

impl Flash {
    fn new() -> Self {
        let number = NEXT_FILE.fetch_add(1, Ordering::Relaxed);
        let name = format!("holdfast-flash-{}-{number}", std::process::id());
        Self(std::env::temp_dir().join(name))
    }

    /// A node over this flash.
    fn node(&self, change: impl FnOnce(&mut NodeConfig)) -> Rig {
        Rig::with(|config| {
            config.flash = Some(FlashSettings {
                path: self.0.clone(),
                bytes: 64 << 20,
                write_bytes_per_s: 0,
                durable_percent: 0,
                durable_only: false,
                distrusted: false,
                failed_file: None,
                known_spaces: Vec::new(),
                master_keys: Vec::new(),
            });
            change(config);
        })
    }

    /// A node that has just started, and whose flash holds these blocks.
    fn node_with(&self, blocks: &[Block], change: impl FnOnce(&mut NodeConfig)) -> Rig {
        let rig = self.node(|_| {});
        let stored = rig.open(TransportKind::Tcp).put(1, blocks);
        assert_eq!(stored, vec![KeyStatus::Stored; blocks.len()]);
        drop(rig);
        self.node(change)
    }

    /// Changes one byte of each of these blocks, every time at another place; how many were found.
    fn damage(&self, blocks: &[Block]) -> usize {
        let content = std::fs::read(&self.0).expect("the file of a stopped node");
        let file = OpenOptions::new().write(true).open(&self.0);
        let file = file.expect("a file");
        let by_head: HashMap<&[u8], &Block> =
            blocks.iter().map(|it| (&it.bytes[..16], it)).collect();
        let mut damaged = 0;
        for start in (0..content.len()).step_by(4096) {
            let Some(block) = by_head.get(&content[start..start + 16]) else {
                continue;
            };
            assert!(content[start..].starts_with(&block.bytes));
            let place = start + damaged * 7919 % block.bytes.len();
            let changed = content[place] ^ (1 << (damaged % 8));
            file.write_all_at(&[changed], place as u64)
                .expect("a write");
            damaged += 1;
        }
        file.sync_all().expect("a sync");
        damaged
    }
}

impl Drop for Flash {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

fn blocks(numbers: std::ops::Range<u64>) -> Vec<Block> {
    let block = |number| Block {
        id: id_of(number),
        bytes: bytes_of(number, BLOCK_BYTES as usize),
    };
    numbers.map(block).collect()
}

fn ids(blocks: &[Block]) -> Vec<[u8; 16]> {
    blocks.iter().map(|block| block.id).collect()
}

#[test]
fn blocks_on_flash_are_hits_over_every_transport() {
    for transport in TRANSPORTS {
        let flash = Flash::new();
        let written = blocks(0..40);
        let rig = flash.node_with(&written, |_| {});
        let mut caller = rig.open(transport);
        let mut asked = ids(&written);
        asked.insert(7, id_of(999));
        assert_eq!(caller.exists(&asked).iter().filter(|hit| **hit).count(), 40);
        let mut found = caller.get(&asked);
        assert_eq!(found.remove(7).0, KeyStatus::Miss);
        for ((status, bytes), written) in found.iter().zip(&written) {
            assert_eq!(*status, HIT);
            assert!(*bytes == written.bytes);
        }
        assert_eq!(caller.put(2, &written[..3]), [KeyStatus::Present; 3]);
        assert_eq!(caller.stat(&asked[..1])[0].write_id, 1);
        eventually("nothing held", || rig.is_at_rest());
    }
}

#[test]
fn requests_behind_a_cold_get_go_on() {
    let flash = Flash::new();
    let written = blocks(0..64);
    let rig = flash.node_with(&written, |_| {});
    let mut caller = rig.open(TransportKind::Tcp);
    let all = ids(&written);
    let gets: Vec<u32> = all
        .chunks(8)
        .map(|ids| caller.send(Kind::Get, &keys_body(SPACE, 0, ids)))
        .collect();
    let ping = caller.send(Kind::Ping, &[]);
    let mut answered = Vec::new();
    for _ in 0..=gets.len() {
        let answer = caller.next();
        answered.push(answer.header.request);
        if answer.header.kind == Kind::GetAnswer {
            let blocks = caller.read_blocks(&answer, 8);
            assert!(blocks.iter().all(|(status, _)| *status == HIT));
        }
    }
    answered.sort_unstable();
    let mut expected = gets;
    expected.push(ping);
    expected.sort_unstable();
    assert_eq!(answered, expected);
}

#[test]
fn a_cold_pin_brings_blocks_into_memory_and_deletes_reach_flash() {
    for transport in TRANSPORTS {
        let flash = Flash::new();
        let written = blocks(0..8);
        let rig = flash.node_with(&written, |_| {});
        let mut caller = rig.open(transport);
        let all = ids(&written);
        let pinned = caller.statuses(Kind::Pin, Kind::PinAnswer, 60_000, &all[..4]);
        assert_eq!(pinned, [HIT; 4]);
        assert!(caller.stat(&all[..4]).iter().all(|stat| stat.pinned));
        assert_eq!(caller.delete(&all[2..6]), [HIT; 4]);
        drop(caller);
        drop(rig);
        let rig = flash.node(|_| {});
        let there = rig.open(transport).exists(&all);
        let expected = [true, true, false, false, false, false, true, true];
        assert_eq!(there, expected);
    }
}

#[test]
fn cold_reads_keep_to_the_tenants_bounds() {
    for transport in TRANSPORTS {
        let flash = Flash::new();
        let written = blocks(0..16);
        // Half of it for one connection: four blocks.
        let bound = 8 * u64::from(BLOCK_BYTES);
        let rig = flash.node_with(&written, |config| config.pin_bytes_max = bound);
        let mut caller = rig.open(transport);
        let all = ids(&written);
        let found = caller.get(&all);
        let hits = found.iter().filter(|(status, _)| *status == HIT).count();
        let busy = found
            .iter()
            .filter(|(status, _)| *status == KeyStatus::Busy);
        assert_eq!((hits, busy.count()), (4, 12));
        for ids in all.chunks(4) {
            // Places that were told over shared memory are given up for those that come.
            let found = caller.get(ids);
            assert!(
                found.iter().all(|(status, _)| *status == HIT),
                "{transport:?}"
            );
        }
        eventually("nothing held", || rig.is_at_rest());
    }
}

#[test]
fn a_list_and_a_scrub_reach_flash() {
    let flash = Flash::new();
    let written = blocks(0..20);
    let rig = flash.node_with(&written, |_| {});
    let mut node = rig.open_node();
    let mut found = Vec::new();
    let mut cursor = 0;
    loop {
        let all = vec![0xFF; GROUPS as usize / 8];
        let page = listed(&node.list(cursor, 7, GROUPS, all));
        found.extend(page.blocks.iter().map(|block| block.id));
        cursor = page.next;
        if cursor == 0 {
            break;
        }
    }
    found.sort_unstable();
    let mut expected = ids(&written);
    expected.sort_unstable();
    assert_eq!(found, expected);
    assert_eq!(scrub(&rig), (20, 0));
}

/// Scrubs everything once: blocks read, and blocks found wrong.
fn scrub(rig: &Rig) -> (u64, u64) {
    let (mut read, mut corrupt, mut cursor) = (0, 0, 0);
    loop {
        let scrubbed = rig.node.scrub(cursor, 4 << 20);
        (read, corrupt) = (read + scrubbed.blocks, corrupt + scrubbed.corrupt);
        cursor = scrubbed.next;
        if cursor == 0 {
            return (read, corrupt);
        }
    }
}

#[test]
fn a_scrub_finds_every_flipped_bit_in_memory_and_on_flash() {
    const FLIPPED: usize = 10_000;
    const SOUND: usize = 100;
    const BYTES: u32 = 4096;
    let flash = Flash::new();
    let start = || {
        flash.node(|config| {
            let flash = config.flash.as_mut().expect("flash");
            flash.bytes = 128 << 20;
        })
    };
    let open = |rig: &Rig| {
        let mut caller = rig.connect(TransportKind::Tcp);
        caller.handshake(TransportKind::Tcp, &rig.tenant_ticket(TENANT));
        caller.bind(&rig.space_ticket(TENANT, SPACE, BYTES));
        caller
    };
    let block = |number| Block {
        id: id_of(number),
        bytes: bytes_of(number, BYTES as usize),
    };
    let written: Vec<Block> = (0..(FLIPPED + SOUND) as u64).map(block).collect();
    let (flipped, sound) = written.split_at(FLIPPED);
    let count = |rig: &Rig, blocks: &[Block]| {
        let mut caller = open(rig);
        let found = blocks.chunks(500).map(|part| caller.exists(&ids(part)));
        found.flatten().filter(|found| *found).count()
    };

    let rig = start();
    let mut caller = open(&rig);
    for part in written.chunks(500) {
        assert_eq!(caller.put(1, part), vec![KeyStatus::Stored; part.len()]);
    }
    eventually("all of it is on flash", || {
        let stats = rig.stats().flash.expect("flash");
        stats.write_back == 0
            && stats.flash.queued == 0
            && stats.flash.blocks == written.len() as u64
    });
    for (number, block) in (0..).zip(flipped) {
        let is_there = rig.node.flip_bit(SPACE, &block.id, number * 7919);
        assert!(is_there.expect("fault injection"));
    }
    let in_both = 2 * written.len() as u64;
    assert_eq!(scrub(&rig), (in_both, FLIPPED as u64), "in memory");
    assert_eq!(count(&rig, &written), written.len(), "flash has them all");

    drop((caller, rig));
    assert_eq!(flash.damage(flipped), FLIPPED);
    let rig = start();
    let on_flash = written.len() as u64;
    assert_eq!(scrub(&rig), (on_flash, FLIPPED as u64), "on flash");
    assert_eq!((count(&rig, flipped), count(&rig, sound)), (0, SOUND));
    assert_eq!(scrub(&rig), (SOUND as u64, 0));
}

#[test]
fn a_file_in_use_is_refused() {
    let flash = Flash::new();
    let rig = flash.node(|_| {});
    let mut config = NodeConfig::new(holdfast_node::Identity {
        cluster: crate::support::rig::CLUSTER,
        node: crate::support::rig::NODE,
        incarnation: 1,
    });
    config.engine.arena_bytes = 16 << 20;
    config.flash = Some(FlashSettings {
        path: flash.0.clone(),
        bytes: 64 << 20,
        write_bytes_per_s: 0,
        durable_percent: 0,
        durable_only: false,
        distrusted: false,
        failed_file: None,
        known_spaces: Vec::new(),
        master_keys: Vec::new(),
    });
    let error = holdfast_node::Node::new(config, holdfast_node::Clock::system()).err();
    let text = error.expect("a refusal").to_string();
    assert!(text.contains("in use by another process"), "{text}");
    drop(rig);
}

#[test]
fn prefetches_keep_to_the_bandwidth_of_their_tenant() {
    use crate::durable::{image, store};
    let (image, tenant) = (image(), crate::support::rig::TENANT);
    crate::pull::fill(&Rig::over(store(&image, 0), |_| {}), 0..40, 5);
    let rig = Rig::over(store(&image, 0), |_| {});
    rig.node.set_tenant_qos(tenant, 1, 1024, 0);
    let (mut caller, ids): (_, Vec<_>) =
        (rig.open(TransportKind::Tcp), (0..40).map(id_of).collect());
    for _ in 0..5 {
        caller.keys(
            Kind::Exists,
            Kind::ExistsAnswer,
            holdfast_wire::EXISTS_MATCHES,
            &ids,
        );
    }
    let flash_bytes = rig.stats().space_traffic[&SPACE].flash_bytes;
    assert_eq!(flash_bytes, u64::from(BLOCK_BYTES));
}
