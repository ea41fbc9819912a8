//! Finds the blocks that rank worst, at a constant cost for each victim.

use super::Ranking;
use crate::record::Slot;

/// The number of slots in the first window that is scanned after a class has filled up.
const WINDOW_FIRST: u64 = 8192;
/// The number of adjacent slots that the scan examines together. Their records fill four cache
/// lines.
pub(crate) const CHUNK_SLOTS: u32 = 8;

/// The view that the victim scan has of a class's slots.
pub(crate) trait SlotRanks {
    /// Returns the number of chunks, which are groups of [`CHUNK_SLOTS`] adjacent slots.
    fn chunks(&self) -> u64;
    /// Calls back for each slot of a chunk that may be evicted now, with its rank.
    fn rank_chunk(&self, chunk: u64, ranking: &Ranking, found: impl FnMut(Slot, u32));
    /// Rank of one slot; `None` when it may not be evicted now.
    fn rank(&self, slot: Slot, ranking: &Ranking) -> Option<u32>;
    /// Prefetches the records that `rank_chunk(chunk)` will read.
    fn prefetch_chunk(&self, chunk: u64);
}

/// Finds the worst-ranked slots at a constant cost per victim, without a sorted list of all slots.
///
/// The scan divides the slots into windows of at most `window_slots_max`. The worst-ranked
/// 1/`scan_slots` of one window form a round of victims. Each time a victim is taken, the scan
/// examines a little more of the next window, so the next round is ready in time. A class that fits
/// in one window evicts its truly worst slots. In a larger class, each window is a fair sample,
/// because the scan visits the slots in a scattered order.
#[derive(Debug, Default)]
pub(crate) struct VictimScan {
    scan_slots: u64,
    window_slots_max: u64,
    /// Keys of the form `rank << 32 | slot`, in ascending order. The last one is the next victim.
    victims: Vec<u64>,
    victims_ranking: Ranking,
    /// The keys of the worst-ranked slots that the current window has shown so far, unordered.
    worst: Vec<u64>,
    worst_ranking: Ranking,
    /// A key at or below this value cannot be among the worst of the window.
    floor: u64,
    window_slots: u64,
    seen_slots: u64,
    /// Slots to look at for each victim taken.
    pace_slots: u64,
    position: u64,
    open: bool,
}

impl VictimScan {
    pub(crate) fn new(scan_slots: u32, window_slots_max: u32) -> Self {
        Self {
            scan_slots: u64::from(scan_slots),
            window_slots_max: u64::from(window_slots_max),
            ..Self::default()
        }
    }

    /// Returns the next victim, or `None` if nothing in the class may be evicted now. A window
    /// keeps the `ranking` with which it began.
    pub(crate) fn next(&mut self, slots: &impl SlotRanks, ranking: Ranking) -> Option<Slot> {
        let mut empty_windows = 0;
        while empty_windows < 2 {
            while let Some(key) = self.victims.pop() {
                self.look(slots, self.pace_slots, ranking);
                let slot = key as u32;
                if slots.rank(slot, &self.victims_ranking) == Some((key >> 32) as u32) {
                    return Some(slot);
                }
            }
            self.look(slots, u64::MAX, ranking);
            if !self.close_window() {
                empty_windows += 1;
            }
        }
        None
    }

    /// Scans about `budget` more slots, but not beyond the end of the current window.
    fn look(&mut self, slots: &impl SlotRanks, budget: u64, ranking: Ranking) {
        let chunks = slots.chunks();
        if chunks == 0 {
            return;
        }
        if !self.open {
            self.open_window(chunks * u64::from(CHUNK_SLOTS), ranking);
        }
        let step = scatter_step(chunks);
        let keep = self.keep();
        let goal = self
            .window_slots
            .min(self.seen_slots.saturating_add(budget));
        while self.seen_slots < goal {
            self.position = (self.position + step) % chunks;
            slots.prefetch_chunk((self.position + step) % chunks);
            let (floor, worst) = (self.floor, &mut self.worst);
            slots.rank_chunk(self.position, &self.worst_ranking, |slot, rank| {
                let key = u64::from(rank) << 32 | u64::from(slot);
                if key > floor {
                    worst.push(key);
                }
            });
            if self.worst.len() >= 2 * keep + CHUNK_SLOTS as usize {
                self.keep_worst(keep);
            }
            self.seen_slots += u64::from(CHUNK_SLOTS);
        }
    }

    fn open_window(&mut self, class_slots: u64, ranking: Ranking) {
        let grown = (self.window_slots * 2).max(WINDOW_FIRST);
        self.window_slots = grown.min(class_slots).min(self.window_slots_max);
        self.pace_slots = if self.victims.is_empty() {
            self.window_slots
        } else {
            // Spread the scan of this window over the remaining victims, plus the one that was just
            // taken, so that the scan ends before they run out.
            self.window_slots.div_ceil(self.victims.len() as u64 + 1)
        };
        self.worst_ranking = ranking;
        self.seen_slots = 0;
        self.floor = 0;
        self.worst.clear();
        self.open = true;
    }

    fn keep(&self) -> usize {
        (self.window_slots / self.scan_slots).max(1) as usize
    }

    fn keep_worst(&mut self, keep: usize) {
        if self.worst.len() > keep {
            let cut = self.worst.len() - keep;
            let (_, &mut floor, _) = self.worst.select_nth_unstable(cut);
            self.floor = floor;
            self.worst.drain(..cut);
        }
    }

    /// Makes the window's worst slots the next victims. Returns false if there are none.
    fn close_window(&mut self) -> bool {
        if !self.open {
            return false;
        }
        self.keep_worst(self.keep());
        self.worst.sort_unstable();
        std::mem::swap(&mut self.victims, &mut self.worst);
        self.victims_ranking = self.worst_ranking;
        self.worst.clear();
        self.open = false;
        !self.victims.is_empty()
    }

    pub(crate) fn heap_bytes(&self) -> u64 {
        ((self.victims.capacity() + self.worst.capacity()) * size_of::<u64>()) as u64
    }
}

/// Returns a large step that is coprime with `count`, so that it visits every index before it
/// repeats.
fn scatter_step(count: u64) -> u64 {
    let mut step = (count as f64 * 0.618) as u64;
    while gcd(step.max(1), count) != 1 {
        step += 1;
    }
    step.max(1)
}

fn gcd(mut left: u64, mut right: u64) -> u64 {
    while right != 0 {
        (left, right) = (right, left % right);
    }
    left
}
