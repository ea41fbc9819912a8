use super::State;
use super::drain::Claim;
use super::write::Put;
use crate::extent::ArenaExtent;

impl State {
    /// Chooses an extent that should move to this class from another class, the donor. The check
    /// runs periodically, and whenever this class has no extent.
    ///
    /// The preferred donor is a class that is at most half full, because it loses no block.
    /// Otherwise, each tenant is entitled to an equal share of the arena. A tenant below its share
    /// takes from the tenant that is furthest above its share. Any other tenant takes from its own
    /// least recently used class.
    pub(super) fn review(&mut self, class_number: u32, put: &Put<'_>) -> Option<(u32, Claim)> {
        let class = &self.classes[class_number as usize];
        if class.evictions_to_review > 0 && !class.extents.is_empty() {
            return None;
        }
        // This search is too slow to repeat for each key, so skip it once a put has found no room.
        if !put.stuck
            && let Some(extent) = self.spare_extent(class_number)
        {
            return Some((extent, Claim::Yields));
        }
        let found = self.extent_of_donor(class_number, put);
        // As long as there is a donor, check again without delay. Its blocks should be evicted
        // before this class's.
        if found.is_none() {
            let class = &mut self.classes[class_number as usize];
            class.evictions_to_review = class.extent_slots;
        }
        found
    }

    fn extent_of_donor(&mut self, class_number: u32, put: &Put<'_>) -> Option<(u32, Claim)> {
        let tenant = self.classes[class_number as usize].tenant;
        let own_extents = self.tenants.get(tenant).extents;
        if let Some(donor) = self.tenant_above_share(tenant, own_extents) {
            return Some((self.extent_above_share(donor, put)?, Claim::EndsPins));
        }
        // Pins or readers can hold every extent of a class. The next class then gives one.
        let donors = self.stale_siblings(class_number);
        let extent = donors.into_iter().find_map(|donor| {
            let class = &mut self.classes[donor as usize];
            let may_relocate = !put.stuck && class.extents.len() > 1;
            let unpinned = class.extent_to_give(&self.extents);
            unpinned.or_else(|| may_relocate.then(|| self.relocatable(donor, false))?)
        });
        Some((extent?, Claim::Yields))
    }

    /// Returns an extent of any tenant whose blocks all fit into free slots of their class.
    fn spare_extent(&self, taker: u32) -> Option<u32> {
        let mut sparse = (0..).zip(&self.classes).filter(|&(number, class)| {
            let extents = class.extents.len() as u64;
            number != taker
                && extents > 1
                && 2 * class.used <= extents * u64::from(class.extent_slots)
        });
        sparse.find_map(|(number, _)| self.emptiest(number, |extent| extent.held == 0))
    }

    /// Returns the class's extent with the fewest pins among those that `is_fit` accepts. Of
    /// extents with equally many pins, the one with the fewest blocks is chosen.
    fn emptiest(&self, class: u32, is_fit: impl Fn(&ArenaExtent) -> bool) -> Option<u32> {
        let numbers = self.classes[class as usize].extents.iter();
        let extents = numbers.map(|&number| (number, self.extents.extent(number)));
        extents
            .filter(|(_, extent)| !extent.draining && is_fit(extent))
            .min_by_key(|(_, extent)| (extent.pinned, extent.used))
            .map(|(number, _)| number)
    }

    /// Returns an extent of a class that can be emptied without ending a pin.
    fn relocatable(&self, class: u32, may_be_held: bool) -> Option<u32> {
        self.emptiest(class, |extent| may_be_held || extent.held == 0)
            .filter(|&number| self.can_relocate_pins(number, may_be_held))
    }

    /// Finds an extent for a class whose blocks are all pinned, being read or being written. The
    /// extent comes from a tenant above its share, or else from the same tenant's least recently
    /// used class that can spare one. If the tenant has no extent and no tenant is above its share,
    /// any tenant's class may give one.
    pub(super) fn extent_for_starved(&mut self, class: u32, put: &Put<'_>) -> Option<(u32, Claim)> {
        let tenant = self.classes[class as usize].tenant;
        let own_extents = self.tenants.get(tenant).extents;
        let donor = self.tenant_above_share(tenant, own_extents);
        if let Some(extent) = donor.and_then(|donor| self.extent_above_share(donor, put)) {
            return Some((extent, Claim::EndsPins));
        }
        let mut sources = match (own_extents, donor) {
            (0, None) => self.all_classes_by_staleness(),
            _ => self.classes_by_staleness(tenant),
        };
        sources.retain(|&number| number != class);
        sources.reverse();
        let unpinned = sources
            .iter()
            .find_map(|&number| self.classes[number as usize].extent_to_give(&self.extents));
        let relocatable = || sources.iter().find_map(|&it| self.relocatable(it, false));
        if let Some(extent) = unpinned.or_else(relocatable) {
            return Some((extent, Claim::Yields));
        }
        // A class with unpinned slots has room again as soon as its readers and writers are done.
        let own = self.classes[class as usize].extents.iter();
        let mut own = own.map(|&number| self.extents.extent(number));
        if own.any(|extent| extent.pinned < extent.slots()) {
            return None;
        }
        sources.extend(donor.map_or(Vec::new(), |it| self.classes_with_extents(it)));
        self.last_resort(&sources, put)
    }

    /// Chooses an extent when none can be emptied right away. It prefers to wait for an extent that
    /// only readers and writers keep in use. Failing that, it ends the pins of the extent that has
    /// the fewest, but only if pins fill less than half of their tenant's memory.
    fn last_resort(&self, sources: &[u32], put: &Put<'_>) -> Option<(u32, Claim)> {
        let class = |number: u32| &self.classes[number as usize];
        let held = sources.iter().filter_map(|&it| self.relocatable(it, true));
        let held: Vec<u32> = held.collect();
        if !held.is_empty() {
            // The donor must keep another extent that accepts new blocks.
            let has_others = |&it: &u32| class(self.extents.extent(it).class).extents.len() > 1;
            let extent = held.into_iter().find(has_others)?;
            return self.awaited.is_none().then_some((extent, Claim::Waits));
        }
        let mut numbers = sources.iter().flat_map(|&it| &class(it).extents);
        // Do not end pins for a copy of a block, or while an extent is already being emptied.
        if put.copies || numbers.any(|&it| self.extents.extent(it).draining) {
            return None;
        }
        let sparse = sources.iter().filter(|&&number| {
            let tenant = self.tenants.get(class(number).tenant);
            2 * tenant.pinned_bytes < u64::from(tenant.extents) * self.extent_bytes
        });
        sparse
            .filter_map(|&number| self.emptiest(number, |extent| extent.held == 0))
            .min_by_key(|&number| self.extents.extent(number).pinned)
            .map(|number| (number, Claim::EndsPins))
    }

    /// Returns every class that has extents, with the least recently used one last.
    fn all_classes_by_staleness(&mut self) -> Vec<u32> {
        let mut classes: Vec<u32> = (0..self.classes.len() as u32)
            .filter(|&number| !self.classes[number as usize].extents.is_empty())
            .collect();
        classes.sort_by_cached_key(|&number| self.staleness(number));
        classes
    }

    /// Picks an extent to take from a tenant that is above its share. It prefers an unpinned extent
    /// of the least recently used class, and otherwise takes the one with the fewest timed pins. If
    /// pinned extents were exempt, one pin in each extent would lock out every other tenant.
    fn extent_above_share(&mut self, donor: u32, put: &Put<'_>) -> Option<u32> {
        let classes = self.classes_with_extents(donor).into_iter();
        let stalest = classes.max_by_key(|&number| self.staleness(number))?;
        let given = self.classes[stalest as usize].extent_to_give(&self.extents);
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

    /// Returns the tenant's other classes whose blocks are clearly older than this one's, with the
    /// least recently used one first. If this class has no extent, returns all of them.
    fn stale_siblings(&mut self, class: u32) -> Vec<u32> {
        let tenant = self.classes[class as usize].tenant;
        // Staleness is sampled once for each class, because a second sample could differ a lot.
        let classes = self.classes_with_extents(tenant).into_iter();
        let mut found: Vec<_> = classes.map(|it| (self.staleness(it), it)).collect();
        if let Some(&(own, _)) = found.iter().find(|it| it.1 == class) {
            found.retain(|&(staleness, _)| staleness > own + own / 8);
        }
        found.sort_unstable();
        found.into_iter().rev().map(|it| it.1).collect()
    }

    /// Returns the tenant's classes that have blocks, with the least recently used one last.
    pub(super) fn classes_by_staleness(&mut self, tenant: u32) -> Vec<u32> {
        let mut classes = self.classes_with_extents(tenant);
        classes.retain(|&number| self.classes[number as usize].used > 0);
        classes.sort_by_cached_key(|&number| self.staleness(number));
        classes
    }

    pub(super) fn classes_with_extents(&self, tenant: u32) -> Vec<u32> {
        (0..self.classes.len() as u32)
            .filter(|&number| {
                let class = &self.classes[number as usize];
                class.tenant == tenant && !class.extents.is_empty()
            })
            .collect()
    }

    /// Returns the bytes inserted into the whole engine since the class's oldest block was used.
    fn staleness(&mut self, class: u32) -> u64 {
        let oldest = self.classes[class as usize].oldest_touch(&self.extents, self.engine_time);
        self.engine_time.saturating_sub(oldest)
    }
}
