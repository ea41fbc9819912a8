use super::State;
use super::write::Put;

impl State {
    /// Returns an extent that should move to this class from another one. The check runs
    /// periodically, and whenever the class has no extent.
    ///
    /// Every tenant has an equal share of the arena. A tenant below its share takes from the tenant
    /// that is furthest above it. A tenant at its share takes from its own least recently used
    /// class.
    pub(super) fn review(&mut self, class_number: u32, put: &Put<'_>) -> Option<u32> {
        let class = &mut self.classes[class_number as usize];
        let empty = class.extents.is_empty();
        if class.evictions_to_review > 0 && !empty {
            return None;
        }
        class.evictions_to_review = class.extent_slots;
        let tenant = class.tenant;
        let own_extents = self.tenants.get(tenant).extents;
        if let Some(donor) = self.tenant_above_share(tenant, own_extents) {
            return self.extent_above_share(donor, put);
        }
        let donor = self.stale_sibling(class_number, empty)?;
        self.classes[donor as usize].extent_to_give(&self.extents)
    }

    /// Finds an extent for a class whose blocks are all pinned, being read or being written. The
    /// extent comes from a tenant above its share, or else from the same tenant's least recently
    /// used class that can spare one. If the tenant has no extent and no tenant is above its share,
    /// any tenant's class may give one.
    pub(super) fn extent_for_starved(&mut self, class: u32, put: &Put<'_>) -> Option<u32> {
        let tenant = self.classes[class as usize].tenant;
        let own_extents = self.tenants.get(tenant).extents;
        let donor = self.tenant_above_share(tenant, own_extents);
        if let Some(extent) = donor.and_then(|donor| self.extent_above_share(donor, put)) {
            return Some(extent);
        }
        let sources = match (own_extents, donor) {
            (0, None) => self.all_classes_by_staleness(),
            _ => self.classes_by_staleness(tenant),
        };
        sources
            .into_iter()
            .rev()
            .filter(|&number| number != class)
            .find_map(|number| self.classes[number as usize].extent_to_give(&self.extents))
    }

    /// Returns every class that has extents, with the least recently used one last.
    fn all_classes_by_staleness(&mut self) -> Vec<u32> {
        let mut classes: Vec<u32> = (0..self.classes.len() as u32)
            .filter(|&number| !self.classes[number as usize].extents.is_empty())
            .collect();
        classes.sort_by_cached_key(|&number| self.staleness(number));
        classes
    }

    /// Picks an extent of a tenant that is above its share. It prefers an unpinned extent of the
    /// least recently used class. Otherwise it takes the extent with the fewest timed pins, because
    /// one pin in each extent would lock out every other tenant.
    fn extent_above_share(&mut self, donor: u32, put: &Put<'_>) -> Option<u32> {
        let stalest = self.stalest_class(donor, None)?;
        let given = self.classes[stalest as usize].extent_to_give(&self.extents);
        // A stuck put skips the full search, which would be too slow to repeat for each key.
        if given.is_some() || put.stuck {
            return given;
        }
        let extents = &self.extents;
        let classes = self.classes.iter().filter(|class| class.tenant == donor);
        classes
            .flat_map(|class| class.extents.iter().copied())
            .filter(|&number| {
                let extent = extents.extent(number);
                extent.held == 0 && !extent.draining
            })
            .min_by_key(|&number| {
                let extent = extents.extent(number);
                (extent.pinned, extent.used)
            })
    }

    /// Returns the tenant that must give an extent to `tenant`, if `tenant` is below its share.
    fn tenant_above_share(&self, tenant: u32, own_extents: u32) -> Option<u32> {
        let holders = self.tenants.holders().count() as u32 + u32::from(own_extents == 0);
        let share = (self.extents.len() / holders.max(1)).max(1);
        if own_extents >= share {
            return None;
        }
        self.tenants
            .holders()
            .filter(|&(other, extents)| other != tenant && extents > share)
            .max_by_key(|&(other, extents)| (extents, other))
            .map(|(other, _)| other)
    }

    /// Another class of the same tenant with blocks clearly older than this one's.
    fn stale_sibling(&mut self, class: u32, empty: bool) -> Option<u32> {
        let tenant = self.classes[class as usize].tenant;
        let donor = self.stalest_class(tenant, Some(class))?;
        if empty {
            return Some(donor);
        }
        let own = self.staleness(class);
        (self.staleness(donor) > own + own / 8).then_some(donor)
    }

    fn stalest_class(&mut self, tenant: u32, except: Option<u32>) -> Option<u32> {
        self.classes_with_extents(tenant)
            .into_iter()
            .filter(|&number| Some(number) != except)
            .max_by_key(|&number| self.staleness(number))
    }

    /// Returns the tenant's classes that have blocks, with the least recently used one last.
    pub(super) fn classes_by_staleness(&mut self, tenant: u32) -> Vec<u32> {
        let mut classes = self.classes_with_extents(tenant);
        classes.retain(|&number| self.classes[number as usize].used > 0);
        classes.sort_by_cached_key(|&number| self.staleness(number));
        classes
    }

    fn classes_with_extents(&self, tenant: u32) -> Vec<u32> {
        (0..self.classes.len() as u32)
            .filter(|&number| {
                let class = &self.classes[number as usize];
                class.tenant == tenant && !class.extents.is_empty()
            })
            .collect()
    }

    /// Bytes inserted anywhere since the class's oldest block was used.
    fn staleness(&mut self, class: u32) -> u64 {
        let oldest = self.classes[class as usize].oldest_touch(&self.extents, self.engine_time);
        self.engine_time.saturating_sub(oldest)
    }
}
