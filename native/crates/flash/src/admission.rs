use holdfast_engine::Millis;
use holdfast_index::NumberMap;

use crate::AdmissionConfig;

/// The position limit for admitted blocks halves this many times while half of the bucket drains.
const DEPTH_DOUBLINGS: f64 = 16.0;

/// Limits the cache blocks written to flash with a token bucket for each tenant. Tenants share the
/// rate equally. Prefixes that were seen before are preferred, and so are the starts of prompts.
///
/// New blocks may use only the upper half of the bucket, so a one-time scan does not wear out the
/// device. Blocks that were seen in an earlier put or miss may use all of it. A block is admitted
/// only if its position in the prompt is below a limit, the depth. The depth falls as the bucket
/// drains, until the writes match the budget. Nodes under the same load reach the same depth, so
/// together they store whole prefixes.
#[derive(Debug)]
pub(crate) struct Admission {
    rate: f64,
    saved_max: f64,
    /// The tokens of each tenant whose bucket is not full.
    saved: NumberMap<u32, f64>,
    at: Millis,
    /// A table of recently seen ids. Each hash maps to one cell, which a later id overwrites.
    ghost: Box<[u32]>,
    /// The current put's new blocks are admitted if their position is below this value.
    new_depth: f64,
    known_depth: f64,
}

impl Admission {
    pub(crate) fn new(config: &AdmissionConfig) -> Self {
        let rate = config.write_bytes_per_s as f64;
        let cells = if config.write_bytes_per_s == 0 {
            0
        } else {
            config.ghost_ids as usize
        };
        let saved_max = rate * f64::from(config.burst_s);
        Self {
            rate,
            saved_max,
            saved: NumberMap::default(),
            at: 0,
            ghost: vec![0; cells].into_boxed_slice(),
            new_depth: 0.0,
            known_depth: 0.0,
        }
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.rate > 0.0
    }

    pub(crate) fn heap_bytes(&self) -> u64 {
        self.ghost.len() as u64 * 4
    }

    fn cell(&self, hash: u64) -> (usize, u32) {
        let cell = ((hash >> 32) * self.ghost.len() as u64) >> 32;
        (cell as usize, hash as u32 | 1)
    }

    /// Sets the position limits for admitting a put's blocks. `keys` holds each block's hash and
    /// position. If a block was seen before, all blocks before it in the prefix count as seen too,
    /// because a block is useless without them.
    pub(crate) fn begin_put(
        &mut self,
        tenant: u32,
        keys: impl Iterator<Item = (u64, u32)>,
        now: Millis,
    ) {
        if !self.is_limited() {
            return;
        }
        self.refill(now);
        let known = keys.filter(|key| self.saw(key.0)).map(|key| key.1).max();
        let level = 2.0 * self.saved_by(tenant) / self.saved_max;
        let depth = |half: f64| (DEPTH_DOUBLINGS * half).exp2();
        self.new_depth = depth(level - 1.0);
        self.known_depth = depth(level).min(known.map_or(0.0, |it| f64::from(it) + 1.0));
    }

    /// Returns whether to write the current put's block at a position.
    pub(crate) fn admits(&self, tenant: u32, position: u32) -> bool {
        let (saved, position) = (self.saved_by(tenant), f64::from(position));
        !self.is_limited()
            || (saved > self.saved_max / 2.0 && position < self.new_depth)
            || (saved > 0.0 && position < self.known_depth)
    }

    /// Records an id, and returns whether it was already recorded.
    pub(crate) fn saw(&mut self, hash: u64) -> bool {
        if self.ghost.is_empty() {
            return false;
        }
        let (cell, tag) = self.cell(hash);
        std::mem::replace(&mut self.ghost[cell], tag) == tag
    }

    pub(crate) fn charge(&mut self, tenant: u32, bytes: u64) {
        if self.is_limited() {
            let saved = self.saved.entry(tenant).or_insert(self.saved_max);
            *saved = (*saved - bytes as f64).max(-self.saved_max);
        }
    }

    fn saved_by(&self, tenant: u32) -> f64 {
        self.saved.get(&tenant).copied().unwrap_or(self.saved_max)
    }

    fn refill(&mut self, now: Millis) {
        let passed_ms = now.saturating_sub(self.at);
        self.at = self.at.max(now);
        let mut earned = self.rate * passed_ms as f64 / 1000.0;
        // Tokens that overflow a full bucket go to the other buckets in the next iteration.
        while earned > 0.0 && !self.saved.is_empty() {
            let share = std::mem::take(&mut earned) / self.saved.len() as f64;
            self.saved.retain(|_, saved| {
                *saved += share;
                earned += (*saved - self.saved_max).max(0.0);
                *saved < self.saved_max
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limited() -> Admission {
        Admission::new(&AdmissionConfig {
            write_bytes_per_s: 1000,
            burst_s: 10,
            ghost_ids: 1024,
        })
    }

    impl Admission {
        /// A put of one block at position 0.
        fn admit(&mut self, hash: u64, bytes: u64, now: Millis) -> bool {
            self.begin_put(1, [(hash, 0)].into_iter(), now);
            let admitted = self.admits(1, 0);
            self.charge(1, if admitted { bytes } else { 0 });
            admitted
        }
    }

    fn hash(number: u64) -> u64 {
        number.wrapping_mul(0x9E37_79B9_7F4A_7C15)
    }

    #[test]
    fn without_a_budget_everything_is_admitted() {
        let mut admission = Admission::new(&AdmissionConfig::default());
        assert!((0..1000).all(|number| admission.admit(hash(number), 1 << 30, 0)));
    }

    #[test]
    fn a_scan_is_cut_off_and_what_comes_again_is_not() {
        let mut admission = limited();
        let scanned = (0..100).filter(|&number| admission.admit(hash(number), 1000, 0));
        assert_eq!(scanned.count(), 5, "half of what is saved up");
        assert!(admission.admit(hash(50), 1000, 0), "the scan had it before");
        let again = (51..100).filter(|&number| admission.admit(hash(number), 1000, 0));
        assert_eq!(again.count(), 4, "until nothing is left");
        assert!(!admission.admit(hash(3), 1000, 0));
        assert!(
            admission.admit(hash(4), 1000, 1000),
            "a second earns a thousand bytes"
        );
        assert!(!admission.admit(hash(1000), 1000, 1000));
        assert!(
            admission.admit(hash(2000), 1000, 20_000),
            "all is saved up again"
        );
    }
}
