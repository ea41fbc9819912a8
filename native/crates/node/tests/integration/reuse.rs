//! The reuse distances that a node reports, against those of an exact LRU stack.

use holdfast_node::TenantReuse;
use holdfast_wire::{BlockId, EXISTS_PREFETCHES, EXISTS_PROMPT, Kind, TransportKind};

use crate::support::frames::Caller;
use crate::support::ops::Block;
use crate::support::rig::{Rig, SPACE, TENANT};

const BYTES: u32 = 4096;

fn id(number: u64) -> BlockId {
    holdfast_testing::request_id(number)
}

fn open(rig: &Rig) -> Caller {
    let mut caller = rig.connect(TransportKind::Tcp);
    caller.handshake(TransportKind::Tcp, &rig.tenant_ticket(TENANT));
    caller.bind(&rig.space_ticket(TENANT, SPACE, BYTES));
    caller
}

fn store(caller: &mut Caller, ids: &[BlockId]) {
    for ids in ids.chunks(500) {
        let bytes = vec![1; BYTES as usize];
        let block = |id: &BlockId| Block {
            id: *id,
            bytes: bytes.clone(),
        };
        caller.put(1, &ids.iter().map(block).collect::<Vec<_>>());
    }
}

fn look_up(caller: &mut Caller, ids: &[BlockId]) {
    for ids in ids.chunks(500) {
        caller.keys(Kind::Exists, Kind::ExistsAnswer, EXISTS_PROMPT, ids);
    }
}

/// The share of all references whose distance is estimated at `blocks` or less.
fn share_within(reuse: &TenantReuse, blocks: u64) -> f64 {
    let within = reuse.reuses.range(..=blocks * u64::from(BYTES));
    within.map(|it| it.1).sum::<f64>() / reuse.references as f64
}

#[test]
fn a_loop_over_more_blocks_than_are_sampled_has_the_distance_of_its_length() {
    let rig = Rig::new();
    let (mut caller, ids): (_, Vec<_>) = (open(&rig), (0..14_000).map(id).collect());
    look_up(&mut caller, &ids);
    store(&mut caller, &ids);
    for ids in ids.chunks(500) {
        look_up(&mut caller, ids);
        // Neither a prefetch nor the gets of two ranks are references.
        caller.keys(Kind::Exists, Kind::ExistsAnswer, EXISTS_PREFETCHES, ids);
        caller.get(ids);
        caller.get(ids);
    }
    let stats = rig.stats();
    let (reuse, traffic) = (&stats.tenant_reuse[&TENANT], stats.space_traffic[&SPACE]);
    assert_eq!(
        (traffic.read_blocks, traffic.stored_blocks),
        (28_000, 14_000)
    );
    assert_eq!(
        (reuse.references, traffic.served_bytes),
        (28_000, 28_000 * 4096)
    );
    assert!(reuse.samples < 22_000, "{}", reuse.samples);
    assert!(share_within(reuse, 13_000) == 0.0);
    assert!(
        (share_within(reuse, 16_000) - 0.5).abs() < 0.02,
        "{reuse:?}"
    );
}

#[test]
fn a_deleted_block_is_no_reuse_and_an_evicted_one_has_an_age() {
    let rig = Rig::with(|config| config.engine.arena_bytes = 4 << 20);
    let (mut caller, ids): (_, Vec<_>) = (open(&rig), (0..3000).map(id).collect());
    store(&mut caller, &ids[..100]);
    caller.delete(&ids[..100]);
    look_up(&mut caller, &ids);
    store(&mut caller, &ids);
    for _ in 0..4 {
        rig.hold_up_ms(1100);
        assert!(rig.stats().tenant_reuse[&TENANT].reuses.is_empty());
    }
    let stats = rig.stats();
    let ages = &stats.tenant_reuse[&TENANT].eviction_ages;
    assert_eq!(ages.values().sum::<f64>() as u64, stats.engine.evictions);
    assert!(stats.engine.evictions > 0 && ages.keys().all(|age_s| *age_s >= 2));
}

#[test]
fn a_put_of_a_present_block_is_a_use() {
    let rig = Rig::new();
    let (mut caller, ids): (_, Vec<_>) = (open(&rig), (0..2000).map(id).collect());
    store(&mut caller, &ids);
    store(&mut caller, &ids[..100]);
    look_up(&mut caller, &ids[..100]);
    assert!(share_within(&rig.stats().tenant_reuse[&TENANT], 256) == 1.0);
}

#[test]
fn blocks_that_are_stored_again_or_forgotten_before_a_check_have_an_age_too() {
    let rig = Rig::with(|config| config.engine.arena_bytes = 4 << 20);
    let (mut caller, ids): (_, Vec<_>) = (open(&rig), (0..24_000).map(id).collect());
    for _ in 0..3 {
        store(&mut caller, &ids[..2000]);
    }
    rig.stats();
    store(&mut caller, &ids[2000..]);
    for _ in 0..4 {
        rig.hold_up_ms(1100);
        rig.stats();
    }
    let stats = rig.stats();
    let ages = &stats.tenant_reuse[&TENANT].eviction_ages;
    let counted = ages.values().sum::<f64>() / stats.engine.evictions as f64;
    assert!((counted - 1.0).abs() < 0.03, "{counted}");
}
