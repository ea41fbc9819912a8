//! Estimates one tenant's reuse distances in constant memory, by the SHARDS method (Waldspurger and
//! others, FAST 2015).
//!
//! A *use* of a block is a get, a put or a touch. A *reference* is a lookup of a block as part of a
//! prompt, so the number of ranks that then read the block does not matter. Its reuse distance is
//! the total size of the distinct blocks used since that block's last use. It is a hit in any LRU
//! cache of at least that size, and in no smaller one.
//!
//! A block is sampled if the hash of its id is below a threshold. A distance among sampled blocks,
//! divided by the sampling rate, estimates the true distance.

use std::collections::BTreeMap;

use foldhash::HashMap;
use holdfast_wire::BlockId;

/// A block's space and id.
pub(super) type Key = (u32, BlockId);

/// The most sampled blocks of one tenant.
pub(super) const SAMPLES_MAX: usize = 8192;
/// Hashes are below this number.
const HASHES: u64 = 1 << 32;
/// The histogram of distances has this many buckets for each doubling, from 1 MiB on.
const BUCKETS_PER_DOUBLING: f64 = 8.0;
const DISTANCE_BYTES_MIN: f64 = (1 << 20) as f64;

/// A node's reuse estimates for one tenant since it started. Estimates of nodes can be summed.
#[derive(Debug, Clone, Default)]
pub struct TenantReuse {
    /// The blocks of prompts that were looked up, of which this node is the first owner.
    pub references: u64,
    /// The number of references as estimated from the sample.
    pub sampled: f64,
    /// The references that were sampled.
    pub samples: u64,
    /// A histogram of reuse distances. Each key is a bucket's upper bound in bytes, scaled to the
    /// whole cluster.
    pub reuses: BTreeMap<u64, f64>,
    /// The largest distance that is tracked.
    pub horizon_bytes: u64,
    /// A histogram of how long evicted blocks had been unused, by upper bound in seconds.
    pub eviction_ages: BTreeMap<u64, f64>,
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    /// The index of its last use in the log.
    time: usize,
    bytes: u64,
    used_ms: u64,
    /// Whether the node still stored the block when it was last checked.
    is_stored: bool,
}

/// The bounds of a sampler, which change with the node's tenants, quotas and groups.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    pub(super) samples_max: usize,
    /// The distance beyond which samples are forgotten, in bytes on this node.
    pub(super) horizon_bytes: f64,
}

#[derive(Debug)]
pub(super) struct ReuseSampler {
    threshold: u64,
    bounds: Bounds,
    samples: HashMap<Key, Sample>,
    /// The sampled uses in order. An entry is outdated once its block has been used again.
    log: Vec<Key>,
    /// A Fenwick tree over the log, with each sample's bytes at its last use.
    sums: Vec<u64>,
    pub(super) estimates: TenantReuse,
}

impl Default for ReuseSampler {
    fn default() -> Self {
        Self {
            threshold: HASHES,
            bounds: Bounds {
                samples_max: SAMPLES_MAX,
                horizon_bytes: f64::INFINITY,
            },
            samples: HashMap::default(),
            log: Vec::new(),
            sums: Vec::new(),
            estimates: TenantReuse::default(),
        }
    }
}

impl ReuseSampler {
    /// Counts a block of a prompt, which the node has if `is_found`. `scale` is the number of
    /// groups in the cluster divided by the number that this node samples.
    pub(super) fn reference(&mut self, key: &Key, bytes: u64, scale: f64, is_found: bool) {
        self.estimates.references += 1;
        if hash_of(key) >= self.threshold {
            return;
        }
        let weight = self.weight();
        self.estimates.sampled += weight;
        self.estimates.samples += 1;
        let since = match self.samples.get(key) {
            Some(sample) => sample.time + 1,
            // The block is older than every sample: it has survived a restart, or has moved here.
            None if is_found => 0,
            None => return,
        };
        let between = self.bytes_before(self.log.len()) - self.bytes_before(since);
        let bucket = bucket_of(between as f64 * weight * scale + bytes as f64);
        *self.estimates.reuses.entry(bucket).or_default() += weight;
    }

    /// Records the put of an absent block. If its sample says otherwise, it has been evicted since
    /// the last check.
    pub(super) fn store(&mut self, key: Key, bytes: u64, now_ms: u64) {
        if hash_of(&key) < self.threshold {
            self.note_evicted(&key, u64::MAX, now_ms);
            self.record(key, bytes, now_ms);
        }
    }

    /// Records a use of a stored block.
    pub(super) fn touch(&mut self, key: Key, bytes: u64, now_ms: u64) {
        if hash_of(&key) < self.threshold {
            self.record(key, bytes, now_ms);
        }
    }

    /// Forgets a block's sample, so that its next use does not count as a reuse.
    pub(super) fn forget(&mut self, key: &Key) {
        if let Some(sample) = self.samples.remove(key) {
            self.add(sample.time, sample.bytes.wrapping_neg());
        }
    }

    /// Applies new bounds, and forgets the blocks that `keep` rejects.
    pub(super) fn restrict(&mut self, bounds: Bounds, now_ms: u64, keep: impl Fn(&Key) -> bool) {
        let before = self.samples.len();
        self.bounds = bounds;
        self.samples.retain(|key, _| keep(key));
        if self.samples.len() < before || before > bounds.samples_max {
            self.compact(now_ms);
        }
    }

    /// Splits the samples into `parts` by hash. Returns those of `part` that are marked as stored
    /// and were last used before `before_ms`.
    pub(super) fn stored(&self, (part, parts): (u64, u64), before_ms: u64) -> Vec<Key> {
        let is_due = |(key, sample): &(&Key, &Sample)| {
            sample.is_stored && sample.used_ms < before_ms && hash_of(key) % parts == part
        };
        self.samples.iter().filter(is_due).map(|it| *it.0).collect()
    }

    /// Counts the age of a sampled block that has left the node, unless it was used again since.
    pub(super) fn note_evicted(&mut self, key: &Key, before_ms: u64, now_ms: u64) {
        let weight = self.weight();
        let sample = self.samples.get_mut(key);
        if let Some(sample) = sample.filter(|it| it.is_stored && it.used_ms < before_ms) {
            sample.is_stored = false;
            let age_s = now_ms
                .saturating_sub(sample.used_ms)
                .div_ceil(1000)
                .next_power_of_two();
            *self.estimates.eviction_ages.entry(age_s).or_default() += weight;
        }
    }

    /// The number of blocks that one sample stands for.
    fn weight(&self) -> f64 {
        HASHES as f64 / self.threshold as f64
    }

    fn record(&mut self, key: Key, bytes: u64, used_ms: u64) {
        self.forget(&key);
        if self.log.len() == self.sums.len() || self.samples.len() >= self.bounds.samples_max {
            self.compact(used_ms);
        }
        if hash_of(&key) < self.threshold {
            let sample = Sample {
                time: 0,
                bytes,
                used_ms,
                is_stored: true,
            };
            self.append(key, sample);
        }
    }

    fn append(&mut self, key: Key, sample: Sample) {
        let time = self.log.len();
        self.log.push(key);
        self.add(time, sample.bytes);
        self.samples.insert(key, Sample { time, ..sample });
    }

    /// Rewrites the log without outdated entries and samples beyond the horizon, and lowers the
    /// sampling threshold until an eighth of the sample capacity is free.
    fn compact(&mut self, now_ms: u64) {
        let mut kept: Vec<(Key, Sample)> = Vec::with_capacity(self.samples.len());
        let (mut bytes, bytes_max) = (0.0, self.bounds.horizon_bytes / self.weight());
        for key in std::mem::take(&mut self.log).into_iter().rev() {
            if bytes >= bytes_max {
                // The horizon is several times the capacity, so the block has been evicted.
                self.note_evicted(&key, u64::MAX, now_ms);
            }
            if let Some(sample) = self.samples.remove(&key).filter(|_| bytes < bytes_max) {
                bytes += sample.bytes as f64;
                kept.push((key, sample));
            }
        }
        let room = self.bounds.samples_max - self.bounds.samples_max / 8;
        while kept.len() > room && self.threshold > 1 {
            self.threshold -= self.threshold.div_ceil(16);
            kept.retain(|(key, _)| hash_of(key) < self.threshold);
        }
        // Lowering the threshold may not suffice: a caller can choose ids with the lowest hash.
        kept.truncate(room);
        self.sums = vec![0; 2 * kept.len() + 64];
        self.log = Vec::with_capacity(self.sums.len());
        self.samples.shrink_to(self.bounds.samples_max);
        for (key, sample) in kept.into_iter().rev() {
            self.append(key, sample);
        }
    }

    fn add(&mut self, mut time: usize, bytes: u64) {
        while let Some(sum) = self.sums.get_mut(time) {
            *sum = sum.wrapping_add(bytes);
            time |= time + 1;
        }
    }

    /// Returns the bytes of the samples whose last use is before `time`.
    fn bytes_before(&self, mut time: usize) -> u64 {
        let mut bytes = 0;
        while time > 0 {
            bytes += self.sums[time - 1];
            time &= time - 1;
        }
        bytes
    }
}

/// Uses an id's last four bytes as its hash. The first eight would be biased by placement.
fn hash_of(key: &Key) -> u64 {
    u64::from(u32::from_le_bytes([
        key.1[12], key.1[13], key.1[14], key.1[15],
    ]))
}

/// Returns the upper bound of the bucket that holds a distance.
fn bucket_of(distance_bytes: f64) -> u64 {
    let doublings = (distance_bytes / DISTANCE_BYTES_MIN).log2().max(0.0);
    let bucket = (doublings * BUCKETS_PER_DOUBLING).ceil();
    (DISTANCE_BYTES_MIN * (bucket / BUCKETS_PER_DOUBLING).exp2()) as u64
}
