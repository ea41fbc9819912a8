use crate::record::{SPACES_MAX, SpaceHandle};
use crate::{Millis, SpaceSpec};
use holdfast_index::NumberMap;

/// A block's age is stored with a resolution of 1/N of its time to live.
const AGE_PARTS: u64 = 64;
/// The resolution of block ages in a space without a time to live, in milliseconds.
const AGE_UNIT_MS: u64 = 60_000;

/// Shortest time to live, milliseconds.
const TTL_MS_MIN: u64 = 1000;
/// The longest time to live, in units of `Space::unit_ms`. It is half the range of a 16-bit age, so
/// an expired block looks expired for at least as long again before its age wraps around.
const TTL_UNITS_MAX: u16 = 1 << 15;
/// The shortest pause, in milliseconds, after which a stored creation time may have wrapped around.
pub(super) const PAUSE_MS_MIN: u64 = TTL_MS_MIN / AGE_PARTS * TTL_UNITS_MAX as u64;

/// When the table of spaces is full, an old space is dropped to make room for a new one. That stops
/// while this many dropped spaces still hold blocks.
const LEAVING_MAX: usize = 64;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Space {
    /// The space's cluster-wide number.
    pub(crate) number: u32,
    pub(crate) tenant: u32,
    pub(crate) block_bytes: u32,
    /// The class whose extents hold the space's blocks.
    pub(crate) class: u32,
    /// A higher priority keeps blocks longer.
    pub(crate) priority: u8,
    /// The number of records with this space's handle, in any state.
    pub(crate) records: u64,
    /// The number of the space's records whose blocks are being written.
    pub(crate) writing: u32,
    /// The space was dropped. Its remaining blocks are unreachable, and are evicted first.
    pub(crate) dropped: bool,
    /// The resolution of the stored creation times of blocks, in milliseconds.
    unit_ms: u64,
    /// The time to live in units of `unit_ms`, or 0 if blocks do not expire.
    ttl_units: u16,
}

impl Space {
    fn set_ttl(&mut self, ttl_s: u32) {
        let units = u64::from(ttl_s) * 1000 / self.unit_ms;
        self.ttl_units = units.min(u64::from(TTL_UNITS_MAX)) as u16;
    }

    /// Converts `now` to units of `unit_ms`, modulo 2^16.
    #[inline]
    pub(crate) fn units(&self, now: Millis) -> u16 {
        (now / self.unit_ms) as u16
    }

    /// Returns the creation time of a block that was written `age_ms` ago. It is rounded down, so
    /// that the block never expires late. An expired block stays expired.
    pub(crate) fn birth(&self, age_ms: u64, now: Millis) -> u16 {
        let before_unit_ms = age_ms.saturating_sub(now % self.unit_ms);
        let age_units = before_unit_ms
            .div_ceil(self.unit_ms)
            .min(u64::from(self.ttl_units));
        self.units(now).wrapping_sub(age_units as u16)
    }

    #[inline]
    pub(crate) fn is_expired(&self, birth: u16, now_units: u16) -> bool {
        self.ttl_units != 0 && now_units.wrapping_sub(birth) >= self.ttl_units
    }

    pub(crate) fn age_ms(&self, birth: u16, now: Millis) -> u64 {
        u64::from(self.units(now).wrapping_sub(birth)) * self.unit_ms
    }

    /// Returns the milliseconds until a block expires, or `None` if it never does.
    pub(crate) fn ttl_left_ms(&self, birth: u16, now: Millis) -> Option<u64> {
        let ttl_ms = u64::from(self.ttl_units) * self.unit_ms;
        (self.ttl_units != 0).then(|| ttl_ms.saturating_sub(self.age_ms(birth, now)))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Spaces {
    handles: NumberMap<u32, SpaceHandle>,
    /// Indexed by handle minus one. A `None` entry can be reused.
    list: Vec<Option<Space>>,
}

impl Spaces {
    /// Handle of a space that is not dropped.
    #[inline]
    pub(crate) fn handle(&self, number: u32) -> Option<SpaceHandle> {
        self.handles.get(&number).copied()
    }

    /// The spaces that hold blocks and are not dropped.
    pub(crate) fn in_use(&self) -> impl Iterator<Item = &Space> {
        let known = self.list.iter().flatten();
        known.filter(|space| space.records > 0 && !space.dropped)
    }

    #[inline]
    pub(crate) fn get(&self, handle: SpaceHandle) -> &Space {
        self.list[usize::from(handle) - 1]
            .as_ref()
            .expect("a record's space stays known as long as the record")
    }

    pub(crate) fn get_mut(&mut self, handle: SpaceHandle) -> &mut Space {
        self.list[usize::from(handle) - 1]
            .as_mut()
            .expect("a record's space stays known as long as the record")
    }

    /// Registers a space. Returns `None` if too many spaces already hold blocks.
    pub(crate) fn register(&mut self, spec: &SpaceSpec, class: u32) -> Option<SpaceHandle> {
        let ttl_ms = u64::from(spec.ttl_s) * 1000;
        let mut space = Space {
            number: spec.space,
            tenant: spec.tenant,
            block_bytes: spec.block_bytes,
            class,
            priority: spec.priority,
            records: 0,
            writing: 0,
            dropped: false,
            unit_ms: if ttl_ms == 0 {
                AGE_UNIT_MS
            } else {
                ttl_ms / AGE_PARTS
            },
            ttl_units: 0,
        };
        space.set_ttl(spec.ttl_s);
        let index = self.vacant_index()?;
        if index == self.list.len() {
            self.list.push(None);
        }
        self.list[index] = Some(space);
        let handle = index as SpaceHandle + 1;
        self.handles.insert(spec.space, handle);
        Some(handle)
    }

    pub(crate) fn renew(&mut self, handle: SpaceHandle, spec: &SpaceSpec) {
        let space = self.get_mut(handle);
        space.priority = spec.priority;
        space.set_ttl(spec.ttl_s);
    }

    /// Returns an unused index, or reclaims the index of a space that has no blocks.
    fn vacant_index(&mut self) -> Option<usize> {
        if self.list.len() < usize::from(SPACES_MAX) {
            return Some(self.list.len());
        }
        let vacant = |entry: &Option<Space>| entry.is_none_or(|space| space.records == 0);
        let index = self.list.iter().position(vacant)?;
        if let Some(space) = self.list[index].take()
            && !space.dropped
        {
            self.handles.remove(&space.number);
        }
        Some(index)
    }

    /// Chooses a space to drop when the table is full: the smallest space of the tenant with the
    /// most spaces. A space with a write in progress is never chosen.
    pub(crate) fn to_give_way(&self) -> Option<u32> {
        let known = || self.list.iter().flatten();
        if known().filter(|space| space.dropped).count() >= LEAVING_MAX {
            return None;
        }
        let mut counts = NumberMap::<u32, u32>::default();
        for space in known().filter(|space| !space.dropped) {
            *counts.entry(space.tenant).or_default() += 1;
        }
        let (tenant, _) = counts
            .into_iter()
            .max_by_key(|&(tenant, count)| (count, tenant))?;
        known()
            .filter(|space| space.tenant == tenant && !space.dropped && space.writing == 0)
            .min_by_key(|space| space.records)
            .map(|space| space.number)
    }

    pub(crate) fn has_records_of(&self, class: u32) -> bool {
        let mut known = self.list.iter().flatten();
        known.any(|space| space.class == class && space.records > 0)
    }

    /// Forgets the spaces of a class that holds no blocks.
    pub(crate) fn forget_class(&mut self, class: u32) {
        for entry in &mut self.list {
            if let Some(space) = entry
                && space.class == class
            {
                debug_assert_eq!(space.records, 0);
                if !space.dropped {
                    self.handles.remove(&space.number);
                }
                *entry = None;
            }
        }
    }

    /// Drops each space whose creation times may have wrapped around during a pause of `pause_ms`.
    /// All blocks of such a space have expired.
    pub(crate) fn renew_after_pause(&mut self, pause_ms: u64) {
        for entry in &mut self.list {
            if let Some(space) = entry
                && !space.dropped
                && space.ttl_units != 0
                && pause_ms >= u64::from(TTL_UNITS_MAX) * space.unit_ms
            {
                space.dropped = true;
                self.handles.remove(&space.number);
            }
        }
    }

    /// Makes a space unreachable. Its records keep the handle until they are gone.
    pub(crate) fn drop_space(&mut self, number: u32) -> Option<SpaceHandle> {
        let handle = self.handles.remove(&number)?;
        self.get_mut(handle).dropped = true;
        Some(handle)
    }

    pub(crate) fn heap_bytes(&self) -> u64 {
        (self.list.capacity() * size_of::<Option<Space>>() + self.handles.capacity() * 8) as u64
    }
}
