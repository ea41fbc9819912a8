//! The stripe scheduler: decides which chunks striped reads request, within a shared hedging
//! budget.
//!
//! A read marks the chunks that it fetches as recently used. The block's other chunks, mostly
//! parity, would therefore be evicted first. To prevent that, the client *touches* them: it asks
//! their nodes to mark them as used too.

use std::time::{Duration, Instant};

use holdfast_wire::limits::KEYS_PER_REQUEST_MAX;
use holdfast_wire::{BlockId, EXISTS_TOUCHES, KeyStatus};

use super::DecodeBatch;
use crate::cluster::view::ClusterView;
use crate::connection::pool::ConnectionPool;
use crate::ops::operation::{OperationKind, Running};
use crate::ops::request::{Request, RequestKind};
use crate::ops::routing::Batches;

/// The share of the bytes read that may be spent on hedging against slow but responsive nodes.
const HEDGE_SHARE: f64 = 0.05;
const HEDGE_BUDGET_BYTES_MAX: f64 = (64u64 << 20) as f64;
/// The number of block ids that are collected for a node before a touch request is sent.
const TOUCH_KEYS: usize = 256;
/// A batch with fewer keys is sent once it is this old, when the next read finishes.
const TOUCH_AFTER: Duration = Duration::from_millis(100);

/// A pending touch request to one node. It lists blocks that were read from other nodes, so that
/// this node marks its own chunks of them as recently used.
struct Touches {
    node: u64,
    space: u32,
    ids: Vec<BlockId>,
    since: Instant,
}

#[derive(Default)]
pub(crate) struct StripeScheduler {
    /// The bytes that reads may request beyond what they need.
    hedge_budget_bytes: f64,
    touches: Vec<Touches>,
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
            slow.keys.retain(|key| {
                !running.keys[*key as usize].decided
                    && stripes.keys[*key as usize].is_expected(slow.slot)
            });
            let cost = match slow.is_silent {
                true => 0.0,
                false => (slow.keys.len() * stripes.chunk_bytes()) as f64,
            };
            if slow.keys.is_empty() || cost > self.hedge_budget_bytes {
                continue;
            }
            self.hedge_budget_bytes -= cost;
            for key in &slow.keys {
                stripes.keys[*key as usize].mark_slow(slow.slot);
            }
            hedges += 1;
            self.hedged_chunks += slow.keys.len() as u64;
            keys.append(&mut slow.keys);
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

    /// Adds a finished striped get to the hedging budget, and touches the chunks that it skipped.
    pub(crate) fn on_finished(&mut self, running: &Running, pool: &mut ConnectionPool) {
        let (Some(stripes), OperationKind::Get) = (&running.stripes, running.kind) else {
            return;
        };
        let earned = (running.served_keys() * running.block_bytes as u64) as f64 * HEDGE_SHARE;
        self.hedge_budget_bytes = (self.hedge_budget_bytes + earned).min(HEDGE_BUDGET_BYTES_MAX);
        let (owners, now) = (
            stripes.scheme.shards().min(running.map.width),
            Instant::now(),
        );
        for (key, id) in running.ids.iter().enumerate() {
            if running.statuses[key] != KeyStatus::Hit {
                continue;
            }
            for slot in (0..owners).filter(|slot| !stripes.keys[key].is_asked(*slot)) {
                let candidate = running.map.candidate(id, owners, slot).flatten();
                if let Some(node) = candidate.filter(|node| pool.usable(*node)) {
                    self.touch(node, running.space, *id, now);
                }
            }
        }
        let is_due = |it: &mut Touches| it.ids.len() >= TOUCH_KEYS || now - it.since >= TOUCH_AFTER;
        for touches in self.touches.extract_if(.., is_due) {
            for ids in touches.ids.chunks(KEYS_PER_REQUEST_MAX as usize) {
                let mut request = Request::own(RequestKind::Touch, touches.space, running.deadline);
                (request.ids, request.argument) = (ids.to_vec(), EXISTS_TOUCHES);
                pool.submit_own(touches.node, request);
            }
        }
    }

    fn touch(&mut self, node: u64, space: u32, id: BlockId, since: Instant) {
        match (self.touches.iter_mut()).find(|it| it.node == node && it.space == space) {
            Some(touches) => touches.ids.push(id),
            None => self.touches.push(Touches {
                node,
                space,
                ids: vec![id],
                since,
            }),
        }
    }

    pub(crate) fn stats(&self) -> [(&'static str, u64); 3] {
        [
            ("chunks_spare", self.hedged_chunks),
            ("stripes_computed", self.decoded_stripes),
            ("stripes_mixed", self.mixed_stripes),
        ]
    }
}
