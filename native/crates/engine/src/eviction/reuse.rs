use super::ghost::Ghost;
use super::metadata::TOUCHES_MAX;
use super::{Admission, BlockKind, Clock, EvictionMetadata, EvictionPolicy, Ranking};

/// Reuse earns no credit while the share of late returns (see [`ReusePolicy`]) is at most this.
const RETURNS_FREE: f64 = 0.035;
/// The credit for reuse is this factor x (share of late returns - `RETURNS_FREE`) residence times.
const CREDIT_PER_RETURN: f64 = 12.0;
/// The largest credit for each doubling of the use count, in residence times.
const CREDIT_MAX: f64 = 0.65;
/// Two uses count as one if they are less than 1/N of a residence time apart.
const SAME_USE_PARTS: u32 = 64;
/// The policy penalizes deepest blocks only after this many sampled ones were reused or evicted.
const ENDS_MIN: f64 = 48.0;
/// Deepest blocks are penalized if their reuse rate is below this fraction of that of other blocks.
const DEEPEST_REUSE_PART: f64 = 0.2;
/// One in N deepest blocks is exempt from the penalty, so that the penalty does not bias the
/// measured reuse.
const SAMPLE_PARTS: u64 = 8;

/// Evicts by recency, with a credit for reuse that shrinks when the cache has enough room.
///
/// A block that was used n times counts as younger by credit x residence time x log2(n). The credit
/// grows with the share of uses that are *late returns*. A late return is a use of a block that was
/// just evicted (a regret), or of a block that only its credit has kept for more than a residence
/// time (a rescue). In a tight cache that share is high, and reuse predicts best which blocks come
/// back. In a roomy cache it is near zero, and recency does better. A [`Ghost`] keeps the use
/// counts of evicted blocks, so a conversation with long pauses is recognized.
///
/// Some callers store a partly filled last block, which they never request again. The policy
/// measures reuse on a sample of each put's deepest block, and evicts such blocks first if they are
/// rarely reused.
#[derive(Debug, Default)]
pub(crate) struct ReusePolicy {
    ghost: Ghost,
    slots: u64,
    inserts: u64,
    uses: f64,
    regrets: f64,
    rescues: f64,
    /// How often new blocks get a second use: `sample` counts the sampled deepest blocks, and
    /// `ordinary` counts the ordinary blocks.
    sample: ReuseCounts,
    ordinary: ReuseCounts,
}

/// How many blocks of one kind were used a second time, and how many were evicted before that.
#[derive(Debug, Default)]
struct ReuseCounts {
    reused: f64,
    evicted: f64,
}

impl ReuseCounts {
    fn fade(&mut self) {
        self.reused /= 2.0;
        self.evicted /= 2.0;
    }

    fn ends(&self) -> f64 {
        self.reused + self.evicted
    }

    fn share_reused(&self) -> f64 {
        self.reused / self.ends().max(1.0)
    }
}

impl ReusePolicy {
    /// Returns the credit for each doubling of the use count, in residence times.
    fn credit(&self) -> f64 {
        let returns = self.regrets + self.rescues;
        let share = returns / (self.uses + self.regrets).max(1.0);
        ((share - RETURNS_FREE) * CREDIT_PER_RETURN).clamp(0.0, CREDIT_MAX)
    }

    fn deepest_are_lost(&self) -> bool {
        self.sample.ends() >= ENDS_MIN
            && self.sample.share_reused() < DEEPEST_REUSE_PART * self.ordinary.share_reused()
    }

    /// Halves the weight of past observations once per residence time.
    fn fade(&mut self) {
        self.inserts += 1;
        if self.inserts >= self.slots.max(ENDS_MIN as u64) {
            self.inserts = 0;
            self.uses /= 2.0;
            self.regrets /= 2.0;
            self.rescues /= 2.0;
            self.sample.fade();
            self.ordinary.fade();
        }
    }

    /// Returns the counters that record whether this block gets a second use. Returns `None` if it
    /// already had one, or if it is a deepest block outside the sample.
    fn reuse_counts(&mut self, metadata: EvictionMetadata) -> Option<&mut ReuseCounts> {
        match metadata.kind() {
            _ if metadata.touches() > 1 => None,
            BlockKind::Ordinary => Some(&mut self.ordinary),
            BlockKind::DeepestSample => Some(&mut self.sample),
            BlockKind::Deepest => None,
        }
    }
}

impl EvictionPolicy for ReusePolicy {
    fn resize(&mut self, slots: u64) {
        self.slots = slots;
        if !self.ghost.is_empty() {
            self.ghost.resize(slots);
        }
    }

    fn recall(&mut self, hash: u64) -> u32 {
        let recalled = self.ghost.take(hash);
        if recalled.is_some() {
            self.regrets += 1.0;
        }
        recalled.unwrap_or(0)
    }

    fn admit(&mut self, clock: &Clock, admission: Admission) -> EvictionMetadata {
        self.fade();
        let kind = match admission.deepest {
            false => BlockKind::Ordinary,
            true if admission.hash.is_multiple_of(SAMPLE_PARTS) => BlockKind::DeepestSample,
            true => BlockKind::Deepest,
        };
        let touches = admission.recalled + 1;
        EvictionMetadata::new(clock.tick(), touches, admission.position, kind)
    }

    fn touch(&mut self, clock: &Clock, metadata: EvictionMetadata) -> EvictionMetadata {
        let same_use = (clock.residence_ticks() / SAME_USE_PARTS) as i32;
        let counted = metadata.age(clock.tick()) >= same_use;
        if counted {
            self.uses += 1.0;
            if metadata.touches() > 1 && metadata.age(clock.tick()) > clock.residence_ticks() as i32
            {
                self.rescues += 1.0;
            }
            if let Some(reuse_counts) = self.reuse_counts(metadata) {
                reuse_counts.reused += 1.0;
            }
        }
        metadata.touched(clock.tick(), counted)
    }

    fn evicted(&mut self, hash: u64, metadata: EvictionMetadata) {
        if self.ghost.is_empty() {
            // The table is allocated at the first eviction, so a class that never evicts does not
            // pay for it.
            self.ghost.resize(self.slots);
        }
        self.ghost.insert(hash, metadata.touches());
        if let Some(reuse_counts) = self.reuse_counts(metadata) {
            reuse_counts.evicted += 1.0;
        }
    }

    fn ranking(&mut self, clock: &Clock) -> Ranking {
        let residence = f64::from(clock.residence_ticks());
        let credit = self.credit() * residence;
        let mut credit_ticks = [0; TOUCHES_MAX as usize + 1];
        for (touches, ticks) in credit_ticks.iter_mut().enumerate().skip(1) {
            *ticks = (credit * (touches as f64).log2()) as i32;
        }
        let deepest_debit_ticks = if self.deepest_are_lost() {
            (8.0 * residence) as i32
        } else {
            0
        };
        Ranking {
            tick: clock.tick(),
            credit_ticks,
            deepest_debit_ticks,
            priority_ticks: (residence / 2.0) as i32,
        }
    }

    fn heap_bytes(&self) -> u64 {
        self.ghost.heap_bytes()
    }
}
