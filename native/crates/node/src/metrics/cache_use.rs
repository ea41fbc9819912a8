//! What each tenant reads and stores in its cache spaces: counters by space, and reuse distances.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_tiers::Cold;
use holdfast_wire::BlockId;

use super::reuse_sampler::{Bounds, Key, SAMPLES_MAX};
use super::space_traffic::{CacheUse, SpaceTraffic};
use crate::NodeStats;
use crate::admission::tenant_qos::TenantQos;
use crate::connection::context::Context;
use crate::connection::session::Session;
use crate::server::shared::Shared;

/// The limit on samples (about 150 bytes each) of all tenants. Each gets at least `SAMPLES_MIN`.
const NODE_SAMPLES_MAX: usize = 16 * SAMPLES_MAX;
const SAMPLES_MIN: usize = 256;
/// A block takes whole pages on flash.
const PAGE_BYTES: u64 = 4096;
/// Reuse distances are tracked up to this multiple of the capacity available to a tenant.
const HORIZON_FACTOR: f64 = 8.0;
/// The samples are split into this many parts. Each pass checks one part for evicted blocks.
const PROBE_PARTS: u64 = 4;
/// The least time between two passes, in milliseconds.
const PASS_MS: u64 = 200;
/// A missing block counts as evicted only at this age. Earlier, its put may still be in progress.
const PROBE_AGE_MS_MIN: u64 = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BlockUse {
    /// The block is part of a prompt that was looked up.
    LookedUp {
        is_found: bool,
    },
    Read,
    /// A put has begun to store the block, which the node did not have.
    Stored,
    Touched,
    Deleted,
}

impl Session {
    /// Counts a use of blocks. Only a block's first owner samples it, because that owner is the
    /// only one that sees every lookup.
    pub(crate) fn note_use<'a>(
        &self,
        space: u32,
        (kind, ids): (BlockUse, impl Iterator<Item = &'a BlockId>),
        context: &Context<'_>,
    ) {
        if self.is_node() || self.is_durable(space) {
            return;
        }
        let (route, now_ms) = (context.shared.route(), context.now_ms());
        let block_bytes = u64::from(self.block_bytes(space));
        let page_bytes = if context.shared.engine.has_flash() {
            PAGE_BYTES
        } else {
            1
        };
        let bytes = block_bytes.next_multiple_of(page_bytes) * u64::from(self.stored_copies(space));
        let cache_use = &mut *self.qos.cache_use.lock();
        let (sampler, traffic) = (
            &mut cache_use.sampler,
            cache_use.spaces.entry(space).or_default(),
        );
        for id in ids {
            let (key, is_first_owner) = ((space, *id), route.owns(id, 1));
            if kind == BlockUse::Read {
                traffic.served_bytes += block_bytes;
            }
            match kind {
                _ if !is_first_owner => {}
                BlockUse::Touched => sampler.touch(key, bytes, now_ms),
                BlockUse::Deleted => sampler.forget(&key),
                BlockUse::LookedUp { is_found } => {
                    sampler.reference(&key, bytes, route.scale(), is_found);
                }
                BlockUse::Read => {
                    traffic.read_blocks += 1;
                    sampler.touch(key, bytes, now_ms);
                }
                BlockUse::Stored => {
                    traffic.stored_blocks += 1;
                    sampler.store(key, bytes, now_ms);
                }
            }
        }
    }

    /// Counts the reads from flash that a fetch of these blocks is about to start.
    pub(crate) fn note_flash_reads(&self, space: u32, cold: &[Cold], context: &Context<'_>) {
        if !cold.is_empty() && !self.is_node() && !self.is_durable(space) {
            let blocks = context.shared.engine.count_unread(cold);
            let bytes = blocks as u64 * u64::from(self.block_bytes(space));
            let mut cache_use = self.qos.cache_use.lock();
            cache_use.spaces.entry(space).or_default().flash_bytes += bytes;
        }
    }
}

impl Shared {
    /// Adds every tenant's use of its cache spaces to `stats`, and maintains the samplers.
    pub(crate) fn add_cache_use(&self, stats: &mut NodeStats) {
        let mut tenants = self.qos.tenants();
        tenants.retain(|it| !it.cache_use.lock().spaces.is_empty());
        let samples_max = (NODE_SAMPLES_MAX / tenants.len().max(1)).clamp(SAMPLES_MIN, SAMPLES_MAX);
        let flash_bytes = stats.flash.as_ref().map_or(0, |it| it.flash.capacity_bytes);
        let capacity_bytes = stats.engine.capacity_bytes.max(flash_bytes);
        let limits = stats.engine.tenants.iter();
        let limits: BTreeMap<u32, Option<u64>> =
            limits.map(|it| (it.tenant, it.limit_bytes)).collect();
        for qos in tenants {
            let tenant = qos.flow().id;
            let limit_bytes = limits.get(&tenant).copied().flatten().unwrap_or(u64::MAX);
            let horizon_bytes = HORIZON_FACTOR * limit_bytes.min(capacity_bytes) as f64;
            self.maintain(
                &qos,
                Bounds {
                    samples_max,
                    horizon_bytes,
                },
            );
            let cache_use = qos.cache_use.lock();
            let mut reuse = cache_use.sampler.estimates.clone();
            reuse.horizon_bytes = (horizon_bytes * self.route().scale()) as u64;
            stats.tenant_reuse.insert(tenant, reuse);
            for (space, traffic) in &cache_use.spaces {
                stats
                    .space_traffic
                    .insert(*space, SpaceTraffic { tenant, ..*traffic });
            }
        }
    }

    /// Forgets deleted spaces and groups that have moved away, and looks for evicted samples.
    fn maintain(&self, qos: &Arc<TenantQos>, bounds: Bounds) {
        let (route, now_ms) = (self.route(), self.clock.monotonic_ms());
        let before_ms = now_ms.saturating_sub(PROBE_AGE_MS_MIN);
        let mut cache_use = qos.cache_use.lock();
        if now_ms < cache_use.next_pass_ms {
            return;
        }
        cache_use.next_pass_ms = now_ms + PASS_MS;
        cache_use.passes += 1;
        let CacheUse {
            sampler,
            spaces,
            passes,
            ..
        } = &mut *cache_use;
        spaces.retain(|space, _| !self.is_dropped(*space));
        sampler.restrict(bounds, now_ms, |key| {
            spaces.contains_key(&key.0) && route.owns(&key.1, 1)
        });
        let mut keys: Vec<Key> = sampler.stored((*passes % PROBE_PARTS, PROBE_PARTS), before_ms);
        drop(cache_use);
        keys.retain(|(space, id)| {
            let mut found = [false];
            self.engine.exists(*space, &[*id], now_ms, &mut found);
            !found[0]
        });
        let sampler = &mut qos.cache_use.lock().sampler;
        for key in &keys {
            sampler.note_evicted(key, before_ms, now_ms);
        }
    }
}
