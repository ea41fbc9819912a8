use crate::TenantStats;
use holdfast_index::NumberMap;

#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Tenant {
    /// The total size of the tenant's slots that are in use.
    pub(crate) used_bytes: u64,
    pub(crate) extents: u32,
    /// The tenant's quota, in bytes.
    pub(crate) limit_bytes: Option<u64>,
    /// The bytes under timed pins, including retentions.
    pub(crate) pinned_bytes: u64,
    /// The part of `pinned_bytes` that KV leases retain.
    pub(crate) retained_bytes: u64,
    pub(crate) retained_blocks: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Tenants {
    by_number: NumberMap<u32, Tenant>,
}

impl Tenants {
    pub(crate) fn account(&mut self, tenant: u32) -> &mut Tenant {
        self.by_number.entry(tenant).or_default()
    }

    pub(crate) fn get(&self, tenant: u32) -> Tenant {
        self.by_number.get(&tenant).copied().unwrap_or_default()
    }

    /// Returns each tenant that has extents, with its number of extents.
    pub(crate) fn holders(&self) -> impl Iterator<Item = (u32, u32)> {
        let extents = |(&tenant, account): (&u32, &Tenant)| (tenant, account.extents);
        self.by_number
            .iter()
            .map(extents)
            .filter(|&(_, extents)| extents > 0)
    }

    /// All accounts, ascending by tenant.
    pub(crate) fn stats(&self, extent_bytes: u64) -> Vec<TenantStats> {
        let mut stats: Vec<TenantStats> = self
            .by_number
            .iter()
            .map(|(&tenant, account)| TenantStats {
                tenant,
                used_bytes: account.used_bytes,
                extent_bytes: u64::from(account.extents) * extent_bytes,
                limit_bytes: account.limit_bytes,
                pinned_bytes: account.pinned_bytes,
            })
            .collect();
        stats.sort_unstable_by_key(|entry| entry.tenant);
        stats
    }

    pub(crate) fn heap_bytes(&self) -> u64 {
        (self.by_number.capacity() * (size_of::<Tenant>() + 8)) as u64
    }
}
