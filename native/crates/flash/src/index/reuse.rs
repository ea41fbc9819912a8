//! Measures how often a space's blocks are reused, which guides admission to flash.

/// The number of deepest blocks (each the last of its put) observed before any are refused.
const ENDS_MIN: u32 = 48;
/// Deepest blocks are refused if their reuse rate is below this fraction of that of other blocks.
const REUSE_PART: f64 = 0.2;
/// One in N deepest blocks is always written, so that their reuse can still be measured.
const SAMPLE_PARTS: u64 = 8;
/// All counts are halved when one of them reaches this value.
const ENDS_MAX: u32 = 1 << 16;

/// Counts how many of a space's blocks were used before their segment was first reclaimed. The
/// deepest block of each put, the one with the largest position, is counted apart from the others.
///
/// Some callers store a partly filled last block and never request it again, so it need not be
/// written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ReuseStats {
    deepest: ReuseCounts,
    others: ReuseCounts,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct ReuseCounts {
    ends: u32,
    used: u32,
}

impl ReuseCounts {
    fn share_used(self) -> f64 {
        f64::from(self.used) / f64::from(self.ends.max(1))
    }

    fn fade(&mut self) {
        self.ends /= 2;
        self.used /= 2;
    }
}

impl ReuseStats {
    /// Counts a block whose segment is being reclaimed for the first time.
    pub(crate) fn ended(&mut self, deepest: bool, used: bool) {
        let fate = if deepest {
            &mut self.deepest
        } else {
            &mut self.others
        };
        fate.ends += 1;
        fate.used += u32::from(used);
        if fate.ends >= ENDS_MAX {
            self.deepest.fade();
            self.others.fade();
        }
    }

    /// Returns whether to write a put's deepest block. `hash` selects those that are sampled.
    pub(crate) fn wants_deepest(&self, hash: u64) -> bool {
        let lost = self.deepest.ends >= ENDS_MIN
            && self.deepest.share_used() < REUSE_PART * self.others.share_used();
        !lost || hash.is_multiple_of(SAMPLE_PARTS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deepest_blocks_are_given_up_when_they_are_never_used_and_tried_again_by_sample() {
        let mut reuse = ReuseStats::default();
        assert!(reuse.wants_deepest(1), "nothing is known yet");
        for number in 0..1000 {
            reuse.ended(false, number % 3 == 0);
            reuse.ended(true, false);
        }
        assert!(!reuse.wants_deepest(1));
        assert!(reuse.wants_deepest(8), "the sample");
        for _ in 0..100 {
            reuse.ended(true, true);
        }
        assert!(reuse.wants_deepest(1), "now they are used");
    }
}
