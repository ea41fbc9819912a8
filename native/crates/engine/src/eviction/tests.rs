use proptest::prelude::*;

use super::{
    CHUNK_SLOTS, Clock, EvictionMetadata, Ranking, SlotRanks, VictimScan, position_of_class,
};
use crate::record::Slot;

#[test]
fn age_ranks_before_depth_and_only_the_last_use_counts() {
    let mut clock = Clock::new(0);
    clock.resize(1000);
    (0..900).for_each(|_| clock.inserted());
    clock.begin_batch(0, 1000);
    let rank = |metadata, priority| Ranking::at(&clock).rank(metadata, priority);
    let old = EvictionMetadata::new(100, 3);
    let [shallow, deep] = [3000, 3300].map(|position| EvictionMetadata::new(200, position));
    assert!(rank(deep, 0) > rank(shallow, 0), "the deeper goes first");
    assert!(rank(old, 0) > rank(deep, 0), "age before depth");
    assert!(rank(old, 1) < rank(shallow, 0), "a priority stays longer");
    assert!(rank(old, 255) < rank(old, 254));
    assert!(rank(old.touched(300), 0) < rank(shallow, 0));
    let often = (101..=150).fold(old, EvictionMetadata::touched);
    assert_eq!(often.touches(), 15);
    assert_eq!(rank(often, 0), rank(EvictionMetadata::new(150, 3), 0));
}

proptest! {
    #[test]
    fn metadata_keeps_what_it_is_given(
        tick in any::<u32>(),
        position in prop_oneof![0u32..64, 0u32..20_000, any::<u32>()],
        later in 0u32..(1 << 19),
    ) {
        let metadata = EvictionMetadata::new(tick, position);
        let first = position_of_class(metadata.position_class());
        prop_assert!(first <= position);
        prop_assert!(position.min((1 << 19) - 1) - first <= first / 16);
        prop_assert_eq!(EvictionMetadata::new(tick, first), metadata);
        prop_assert_eq!(metadata.age(tick.wrapping_add(later)), later as i32);
        let used = metadata.touched(tick.wrapping_add(later));
        prop_assert_eq!((used.age(tick.wrapping_add(later)), used.touches()), (0, 2));
        prop_assert_eq!(used.position_class(), metadata.position_class());
    }
}

/// Slots with given ranks; 0 stands for one that may not be evicted.
struct Ranks(Vec<u32>);

impl SlotRanks for Ranks {
    fn chunks(&self) -> u64 {
        self.0.len().div_ceil(CHUNK_SLOTS as usize) as u64
    }

    fn rank_chunk(&self, chunk: u64, ranking: &Ranking, mut found: impl FnMut(Slot, u32)) {
        let first = chunk as u32 * CHUNK_SLOTS;
        for slot in first..(first + CHUNK_SLOTS).min(self.0.len() as u32) {
            if let Some(rank) = self.rank(slot, ranking) {
                found(slot, rank);
            }
        }
    }

    fn rank(&self, slot: Slot, _ranking: &Ranking) -> Option<u32> {
        Some(self.0[slot as usize]).filter(|&rank| rank > 0)
    }

    fn prefetch_chunk(&self, _chunk: u64) {}
}

proptest! {
    #[test]
    fn a_scan_takes_the_worst_first(
        mut ranks in prop::collection::vec(0u32..1000, 1..2000),
        scan_slots in 2u32..100,
    ) {
        let mut victim_scan = VictimScan::new(scan_slots, 1 << 20);
        let evictable = ranks.iter().filter(|&&rank| rank > 0).count();
        let mut order = ranks.clone();
        order.sort_unstable_by(|left, right| right.cmp(left));
        // Victims of one round are exact; those of the next were chosen while they were taken.
        let slack = 2 * (ranks.len() / scan_slots as usize + 1) + CHUNK_SLOTS as usize;
        for taken in 0..evictable {
            let slots = Ranks(ranks.clone());
            let slot = victim_scan.next(&slots, Ranking::default()).expect("a victim is left");
            let rank = ranks[slot as usize];
            prop_assert!(rank >= order[(taken + slack).min(order.len() - 1)]);
            ranks[slot as usize] = 0;
        }
        prop_assert_eq!(victim_scan.next(&Ranks(ranks), Ranking::default()), None);
    }
}
