//! The stripe scheduler: decides which chunks striped reads request, within a shared hedging
//! budget.

use std::time::Instant;

use super::Stripes;
use super::decoding::DecodeBatch;
use crate::cluster::view::ClusterView;
use crate::connection::pool::ConnectionPool;
use crate::ops::batches::Batches;
use crate::ops::kind::OperationKind;
use crate::ops::operation::Running;

/// The share of the bytes read that may be spent on hedging against slow but responsive nodes.
const HEDGE_SHARE: f64 = 0.05;
const HEDGE_BUDGET_BYTES_MAX: f64 = (64u64 << 20) as f64;

#[derive(Default)]
pub(crate) struct StripeScheduler {
    /// The bytes that reads may request beyond what they need.
    hedge_budget_bytes: f64,
    hedged_chunks: u64,
    decoded_stripes: u64,
    mixed_stripes: u64,
}

impl StripeScheduler {
    /// Chooses the nodes for the chunks that keys lack. A key that cannot get enough fails.
    pub(crate) fn route_read(
        &mut self,
        running: &mut Running,
        keys: &[u32],
        pool: &mut ConnectionPool,
        cluster: &mut ClusterView,
    ) -> Batches {
        let mut batches = Batches::default();
        for &key in keys {
            if running.request_chunks(key, pool, cluster, &mut batches) {
                continue;
            }
            if running.note_too_few_shards(key) {
                self.mixed_stripes += 1;
                running.remove_chunks(key, pool);
            }
            running.decide_by_responses(key);
        }
        batches
    }

    /// Treats the chunks of slow requests as missing. Returns the number of such requests, and the
    /// keys that need another chunk. This uses up hedging budget, unless the node is silent.
    pub(crate) fn hedge(
        &mut self,
        running: &mut Running,
        pool: &ConnectionPool,
        now: Instant,
    ) -> (u64, Vec<u32>) {
        let (mut hedges, mut keys) = (0, Vec::new());
        let slow_requests = running.slow_requests(pool, now);
        let Some(stripes) = &mut running.stripes else {
            return (hedges, keys);
        };
        for mut slow in slow_requests {
            slow.chunks.retain(|(key, slot)| {
                !running.keys[*key as usize].decided
                    && stripes.keys[*key as usize].is_expected(*slot)
            });
            let cost = match slow.is_silent {
                true => 0.0,
                false => (slow.chunks.len() * stripes.chunk_bytes()) as f64,
            };
            if slow.chunks.is_empty() || cost > self.hedge_budget_bytes {
                continue;
            }
            self.hedge_budget_bytes -= cost;
            for (key, slot) in &slow.chunks {
                stripes.keys[*key as usize].mark_slow(*slot);
                keys.push(*key);
            }
            hedges += 1;
            self.hedged_chunks += slow.chunks.len() as u64;
        }
        keys.sort_unstable();
        keys.dedup();
        (hedges, keys)
    }

    pub(crate) fn on_decoded(&mut self, running: &mut Running, batch: DecodeBatch) {
        running.end_decode();
        self.decoded_stripes += batch.results.len() as u64;
        for (key, is_intact) in batch.results {
            running.decide(key, super::read::hit_or_corrupt(is_intact));
        }
    }

    /// Adds a finished striped get to the hedging budget.
    pub(crate) fn on_finished(&mut self, running: &Running) {
        if running.stripes.is_none() || running.kind != OperationKind::Get {
            return;
        }
        let earned = (running.served_keys() * running.block_bytes as u64) as f64 * HEDGE_SHARE;
        self.hedge_budget_bytes = (self.hedge_budget_bytes + earned).min(HEDGE_BUDGET_BYTES_MAX);
    }

    pub(crate) fn stats(&self) -> [(&'static str, u64); 3] {
        [
            ("chunks_spare", self.hedged_chunks),
            ("stripes_computed", self.decoded_stripes),
            ("stripes_mixed", self.mixed_stripes),
        ]
    }
}

impl Stripes {
    /// Whether a read has asked this candidate for its chunk of a key.
    pub(crate) fn is_asked(&self, key: usize, ordinal: usize) -> bool {
        self.keys[key].is_asked(ordinal)
    }
}
