use super::State;
use super::write::Put;

impl State {
    /// From time to time, and whenever the class has nothing, asks whether an extent should move
    /// to it from another class; names the extent.
    ///
    /// Every tenant has an equal share of the arena. One that holds less takes from the one that
    /// holds most beyond its share; one at its share evicts its own first, from the class whose
    /// blocks were not used for longest.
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

    /// An extent for a class that can evict nothing of its own, because all is pinned, read or
    /// being written: from the stalest of its tenant's other classes that can give one, however
    /// recent. A tenant that has no extent, while no other has more than one, takes the stalest.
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

    /// The classes of all tenants that have extents, the one not used for longest last.
    fn all_classes_by_staleness(&mut self) -> Vec<u32> {
        let mut classes: Vec<u32> = (0..self.classes.len() as u32)
            .filter(|&number| !self.classes[number as usize].extents.is_empty())
            .collect();
        classes.sort_by_cached_key(|&number| self.staleness(number));
        classes
    }

    /// An extent of a tenant above its share: one that nothing holds, from the class whose blocks
    /// were not used for longest if a few looks find one there. Where every extent is held, timed
    /// pins give way, as few as possible: one in each extent would keep all others out.
    fn extent_above_share(&mut self, donor: u32, put: &Put<'_>) -> Option<u32> {
        let stalest = self.stalest_class(donor, None)?;
        let given = self.classes[stalest as usize].extent_to_give(&self.extents);
        // Once a put is stuck, looking at all of them for each further key would take too long.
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

    /// Who gives to a tenant below its share.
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

    /// The tenant's classes that have blocks, the one not used for longest last.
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
