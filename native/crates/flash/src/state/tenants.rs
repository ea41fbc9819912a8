use holdfast_engine::SpaceSpec;
use holdfast_index::NumberMap;

use super::{State, of_kind};
use crate::failures::AppendRefused;
use crate::index::Rank;
use crate::layout::{Entry, PAGE_BYTES, SegmentKind};

/// The most blocks that one append evicts from a tenant that is over its quota.
const EVICTIONS_MAX: u32 = 8192;

#[derive(Debug, Default, Clone, Copy)]
struct Account {
    /// The pages of the tenant's live and queued blocks, for each kind.
    pages: [u64; 2],
    pages_max: Option<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Tenants {
    by_number: NumberMap<u32, Account>,
}

impl Tenants {
    pub(crate) fn heap_bytes(&self) -> u64 {
        (self.by_number.capacity() * (size_of::<Account>() + 8)) as u64
    }
}

impl State {
    pub(crate) fn set_tenant_limit(&mut self, tenant: u32, bytes: Option<u64>) {
        let account = self.tenants.by_number.entry(tenant).or_default();
        account.pages_max = bytes.map(|bytes| bytes / PAGE_BYTES as u64);
    }

    fn pages_of_tenant(&mut self, tenant: u32, kind: SegmentKind) -> &mut u64 {
        &mut self.tenants.by_number.entry(tenant).or_default().pages[of_kind(kind)]
    }

    /// Counts a newly readable block for its segment and its tenant.
    pub(crate) fn add_live(&mut self, tenant: u32, page: u64, pages: u32) {
        let kind = self.segments.add_live(page, pages);
        *self.pages_of_tenant(tenant, kind) += u64::from(pages);
    }

    pub(crate) fn remove_live(&mut self, tenant: u32, page: u64, pages: u32) {
        let kind = self.segments.remove_live(page, pages);
        *self.pages_of_tenant(tenant, kind) -= u64::from(pages);
    }

    /// Counts a queued block against its tenant's quota and the durable capacity.
    pub(super) fn add_queued(&mut self, entry: &Entry, kind: SegmentKind) {
        let pages = entry.payload_pages();
        *self.pages_of_tenant(entry.tenant, kind) += u64::from(pages);
        if kind == SegmentKind::Durable {
            self.durable_queued_pages += u64::from(pages);
            self.durable_queued_charge_bytes += self.segments.packing().charge_bytes(pages);
        }
    }

    /// Reverses [`State::add_queued`] when the block becomes live or fails.
    pub(super) fn remove_queued(&mut self, entry: &Entry, kind: SegmentKind) {
        let pages = entry.payload_pages();
        *self.pages_of_tenant(entry.tenant, kind) -= u64::from(pages);
        if kind == SegmentKind::Durable {
            self.durable_queued_pages -= u64::from(pages);
            self.durable_queued_charge_bytes -= self.segments.packing().charge_bytes(pages);
        }
    }

    /// Returns how many more durable blocks of a space fit its tenant's quota, and the error that
    /// the next one would get. Returns `None` if the tenant has no quota.
    pub(super) fn durable_quota(&self, spec: &SpaceSpec) -> Option<(u64, AppendRefused)> {
        let account = self.tenants.by_number.get(&spec.tenant)?;
        let pages_max = account.pages_max?;
        let left = pages_max.saturating_sub(account.pages[of_kind(SegmentKind::Durable)]);
        let limit_bytes = pages_max * PAGE_BYTES as u64;
        let blocks = left / u64::from(self.config.stored_pages(spec.block_bytes));
        Some((blocks, AppendRefused::TenantFull { limit_bytes }))
    }

    /// Refuses a caller's durable block if the tenant's durable blocks alone would exceed its
    /// limit. Otherwise evicts cache blocks of the tenant for it.
    pub(super) fn obey_durable_limit(
        &mut self,
        spec: &SpaceSpec,
        is_repair: bool,
    ) -> Result<(), AppendRefused> {
        if let Some((0, reason)) = self.durable_quota(spec).filter(|_| !is_repair) {
            return Err(reason);
        }
        // Cache blocks that this bounded search does not find are evicted by later appends.
        let _ = self.obey_limit(spec, None);
        Ok(())
    }

    /// Returns the idle time of the block that one more block of this space would evict, if any.
    pub(crate) fn victim_idle_ms(&mut self, spec: &SpaceSpec) -> Option<u64> {
        let account = self.tenants.by_number.get(&spec.tenant)?;
        let needed = u64::from(self.config.stored_pages(spec.block_bytes));
        let is_full = account.pages.iter().sum::<u64>() + needed > account.pages_max?;
        let victim = is_full.then(|| self.index.lowest_ranked(spec.tenant))??;
        Some(self.index.uses.idle_ms(victim, self.now))
    }

    /// Evicts the tenant's cache blocks, lowest rank first, until one more block of this space fits
    /// its quota. If `rank` is given, fails instead of evicting a block that ranks higher.
    pub(crate) fn obey_limit(
        &mut self,
        spec: &SpaceSpec,
        rank: Option<Rank>,
    ) -> Result<(), AppendRefused> {
        let needed = u64::from(self.config.stored_pages(spec.block_bytes));
        let mut evicted = 0;
        loop {
            let account = self.tenants.by_number.get(&spec.tenant);
            let account = account.copied().unwrap_or_default();
            let Some(pages_max) = account.pages_max else {
                return Ok(());
            };
            if account.pages.iter().sum::<u64>() + needed <= pages_max {
                return Ok(());
            }
            let may_evict = needed <= pages_max && evicted < EVICTIONS_MAX;
            let victim = may_evict.then(|| self.index.lowest_ranked(spec.tenant));
            let is_lower = |slot: &_| rank.is_none_or(|rank| self.index.uses.rank(*slot) <= rank);
            let Some(slot) = victim.flatten().filter(is_lower) else {
                let limit_bytes = pages_max * PAGE_BYTES as u64;
                return Err(AppendRefused::TenantFull { limit_bytes });
            };
            evicted += 1;
            self.counters.evicted += 1;
            self.forget(slot);
        }
    }
}
