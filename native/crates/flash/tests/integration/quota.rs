//! A tenant at its quota loses old prompts before new ones, and tails before heads.

use std::collections::VecDeque;

use crate::support::{Stepped, config, id, spec};
use holdfast_engine::SpaceSpec;
use holdfast_flash::{Appended, Durability};

/// The pages that one block takes, in bytes.
const STORED_BYTES: u64 = 40_960;
const QUOTA: usize = 40;

fn space_of(tenant: u32) -> SpaceSpec {
    SpaceSpec {
        tenant,
        ..spec(2 * tenant)
    }
}

fn limited() -> Stepped {
    let bed = Stepped::create(config(), 40, 1);
    for tenant in [1, 2] {
        bed.store
            .set_tenant_limit(tenant, Some(QUOTA as u64 * STORED_BYTES));
    }
    bed
}

#[test]
fn two_tenants_hold_exactly_what_an_lru_of_their_own_would() {
    let mut bed = limited();
    // Each model lists its blocks in the order of eviction.
    let mut models = [VecDeque::new(), VecDeque::new()];
    let mut seed = 7u64;
    for step in 0..600u64 {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let (tenant, action, length) = ((seed >> 60) % 2, (seed >> 50) % 4, 1 + (seed >> 40) % 7);
        let (space, model) = (space_of(tenant as u32 + 1), &mut models[tenant as usize]);
        let chosen = model
            .get((seed >> 30) as usize % QUOTA)
            .map_or(0, |it| it / 10);
        let mut prompt: Vec<u64> = model
            .iter()
            .copied()
            .filter(|it| it / 10 == chosen)
            .collect();
        prompt.sort_unstable();
        bed.now += step % 2;
        match action {
            0 => drop(bed.locate(space.space, &prompt, true)),
            1 => {
                let ids: Vec<_> = prompt.iter().map(|number| id(*number)).collect();
                bed.store
                    .delete(space.space, &ids, bed.now, &mut vec![false; ids.len()]);
            }
            _ => {
                prompt = (10 * step..10 * step + length).collect();
                bed.put(&space, Durability::Cache, &prompt);
            }
        }
        model.retain(|number| !prompt.contains(number));
        model.extend(prompt.iter().rev().filter(|_| action != 1));
        let evicted: Vec<u64> = model.drain(..model.len().saturating_sub(QUOTA)).collect();
        assert!(
            !bed.found(space.space, &evicted).contains(&true),
            "step {step}"
        );
        assert!(
            !bed.found(space.space, model.make_contiguous())
                .contains(&false),
            "step {step}"
        );
    }
}

#[test]
fn a_prompt_longer_than_the_quota_keeps_its_head() {
    let mut bed = limited();
    let prompt: Vec<u64> = (0..60).collect();
    let appended = bed.append(&space_of(1), Durability::Cache, &prompt, 1);
    bed.settle();
    let head: Vec<bool> = (0..60).map(|position| position < QUOTA).collect();
    assert_eq!(bed.found(2, &prompt), head);
    assert_eq!(appended[QUOTA - 1], Appended::Queued);
    // Blocks that are stored already make no room for themselves.
    bed.append(&space_of(1), Durability::Cache, &prompt[..QUOTA], 1);
    assert_eq!(bed.found(2, &prompt), head);
}

#[test]
fn blocks_that_come_and_go_behind_an_old_one_do_not_grow_the_index() {
    let mut bed = limited();
    bed.put(&space_of(1), Durability::Cache, &[0]);
    let mut index_bytes = Vec::new();
    for round in 1..=40 {
        let prompt: Vec<u64> = (100 * round..100 * round + 30).collect();
        bed.put(&space_of(1), Durability::Cache, &prompt);
        let ids: Vec<_> = prompt.iter().map(|number| id(*number)).collect();
        bed.store.delete(2, &ids, bed.now, &mut [false; 30]);
        index_bytes.push(bed.store.stats().index_bytes);
    }
    assert!(index_bytes[39] < index_bytes[0] + 2000, "{index_bytes:?}");
    bed.put(
        &space_of(1),
        Durability::Cache,
        &(1..40).collect::<Vec<_>>(),
    );
    bed.put(&space_of(1), Durability::Cache, &[40]);
    assert_eq!(bed.found(2, &[0, 39, 40]), [false, true, true]);
}

#[test]
fn the_order_outlasts_a_restart() {
    let mut bed = limited();
    for prompt in 0..4 {
        bed.now += 2000;
        let numbers: Vec<u64> = (10 * prompt..10 * prompt + 10).collect();
        bed.put(&space_of(1), Durability::Cache, &numbers);
    }
    // The sync of a durable block covers the cache blocks before it.
    bed.put(
        &SpaceSpec {
            tenant: 3,
            ..spec(3)
        },
        Durability::Durable,
        &[99],
    );
    let (mut bed, _) = bed.crash(config(), 1);
    bed.store
        .set_tenant_limit(1, Some(QUOTA as u64 * STORED_BYTES));
    bed.put(
        &space_of(1),
        Durability::Cache,
        &(50..64).collect::<Vec<_>>(),
    );
    let kept: Vec<bool> = (0..40)
        .map(|it| (10..16).contains(&it) || it >= 20)
        .collect();
    assert_eq!(bed.found(2, &(0..40).collect::<Vec<_>>()), kept);
}
