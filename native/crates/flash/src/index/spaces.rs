use holdfast_engine::{Millis, SpaceSpec};
use holdfast_index::NumberMap;

use super::place::{SPACES_MAX, SpaceHandle};
use super::reuse::ReuseStats;
use crate::layout::SegmentKind;

/// A block's age is stored with a resolution of 1/N of its time to live.
const AGE_PARTS: u64 = 64;
/// Unit of age in a space without a time to live, milliseconds.
pub(crate) const AGE_UNIT_MS: u64 = 60_000;
/// The longest time to live, in units of `Space::unit_ms`. It is half the range of an 8-bit age, so
/// an expired block looks expired for at least as long again before its age wraps around.
const TTL_UNITS_MAX: u8 = 128;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Space {
    /// The space's cluster-wide number.
    pub(crate) number: u32,
    pub(crate) tenant: u32,
    pub(crate) block_bytes: u32,
    /// Time to live, seconds; 0 for none.
    pub(crate) ttl_s: u32,
    /// A higher priority keeps blocks longer.
    pub(crate) priority: u8,
    /// Whether the space's blocks go to cache or durable segments.
    pub(crate) kind: SegmentKind,
    /// The number of records with this space's handle, in any state.
    pub(crate) records: u64,
    pub(crate) reuse: ReuseStats,
    /// The space was dropped, and its remaining blocks are unreachable.
    pub(crate) dropped: bool,
    unit_ms: u64,
    ttl_units: u8,
}

impl Space {
    fn new(spec: &SpaceSpec, kind: SegmentKind) -> Self {
        let ttl_ms = u64::from(spec.ttl_s) * 1000;
        let mut space = Self {
            number: spec.space,
            tenant: spec.tenant,
            block_bytes: spec.block_bytes,
            ttl_s: 0,
            priority: 0,
            kind,
            records: 0,
            reuse: ReuseStats::default(),
            dropped: false,
            unit_ms: if ttl_ms == 0 {
                AGE_UNIT_MS
            } else {
                ttl_ms / AGE_PARTS
            },
            ttl_units: 0,
        };
        space.renew(spec);
        space
    }

    fn renew(&mut self, spec: &SpaceSpec) {
        self.priority = spec.priority;
        self.ttl_s = spec.ttl_s;
        let units = u64::from(spec.ttl_s) * 1000 / self.unit_ms;
        self.ttl_units = units.min(TTL_UNITS_MAX.into()) as u8;
    }

    /// Converts the creation time `born` to units of `unit_ms`, modulo 256. The age is capped at
    /// the time to live, so that it cannot wrap around and make an expired block look new.
    pub(crate) fn birth(&self, born: Millis, now: Millis) -> u8 {
        let age_units = (now / self.unit_ms).saturating_sub(born / self.unit_ms);
        let age_units = age_units.min(self.ttl_units.into()) as u8;
        ((now / self.unit_ms) as u8).wrapping_sub(age_units)
    }

    /// Returns the resolution of block ages in milliseconds, or `None` if blocks never expire.
    pub(crate) fn end_unit_ms(&self) -> Option<u64> {
        (self.ttl_units != 0).then_some(self.unit_ms)
    }

    /// Returns whether the stored ages may have wrapped around if no sweep ran for `pause_ms`.
    pub(crate) fn is_unsure_after(&self, pause_ms: u64) -> bool {
        self.ttl_units != 0 && pause_ms >= u64::from(TTL_UNITS_MAX) * self.unit_ms
    }

    pub(crate) fn age_ms(&self, birth: u8, now: Millis) -> u64 {
        u64::from(((now / self.unit_ms) as u8).wrapping_sub(birth)) * self.unit_ms
    }

    pub(crate) fn spec(&self) -> SpaceSpec {
        SpaceSpec {
            tenant: self.tenant,
            space: self.number,
            block_bytes: self.block_bytes,
            ttl_s: self.ttl_s,
            priority: self.priority,
        }
    }

    /// Returns whether a block has expired. It expires up to a 64th of its time to live early, and
    /// never late.
    #[inline]
    pub(crate) fn is_expired(&self, birth: u8, now: Millis) -> bool {
        self.ttl_units != 0 && ((now / self.unit_ms) as u8).wrapping_sub(birth) >= self.ttl_units
    }
}

/// Why the store cannot accept blocks of a space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SpaceConflict {
    /// The space is already registered with a different tenant or block size.
    Mismatch { tenant: u32, block_bytes: u32 },
    /// The space holds cache blocks and the new one is durable, or the reverse.
    Kind,
    /// Too many spaces hold blocks.
    TooMany,
}

#[derive(Debug, Default)]
pub(crate) struct Spaces {
    handles: NumberMap<u32, SpaceHandle>,
    /// The handles of dropped spaces that may still have records.
    dropped: NumberMap<u32, SpaceHandle>,
    /// Indexed by handle minus one. A `None` entry can be reused.
    list: Vec<Option<Space>>,
}

impl Spaces {
    /// Handle of a space that is not dropped.
    #[inline]
    pub(crate) fn handle(&self, number: u32) -> Option<SpaceHandle> {
        self.handles.get(&number).copied()
    }

    /// Returns the space's current handle, and the handle that it had before it was dropped.
    pub(crate) fn handles_with_dropped(&self, number: u32) -> [Option<SpaceHandle>; 2] {
        let dropped = self.dropped.get(&number).copied();
        [self.handle(number), dropped]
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

    /// Returns the handle of a space for a new block, and registers the space if it is new.
    pub(crate) fn admit(
        &mut self,
        spec: &SpaceSpec,
        kind: SegmentKind,
    ) -> Result<SpaceHandle, SpaceConflict> {
        if let Some(handle) = self.handle(spec.space) {
            let space = self.get_mut(handle);
            let (tenant, block_bytes) = (space.tenant, space.block_bytes);
            let same = (tenant, block_bytes) == (spec.tenant, spec.block_bytes);
            if space.records > 0 && !same {
                return Err(SpaceConflict::Mismatch {
                    tenant,
                    block_bytes,
                });
            }
            if space.records > 0 && space.kind != kind {
                return Err(SpaceConflict::Kind);
            }
            if space.records == 0 {
                *space = Space::new(spec, kind);
            } else {
                space.renew(spec);
            }
            return Ok(handle);
        }
        let index = self.vacant_index().ok_or(SpaceConflict::TooMany)?;
        if index == self.list.len() {
            self.list.push(None);
        }
        self.list[index] = Some(Space::new(spec, kind));
        let handle = index as SpaceHandle + 1;
        self.handles.insert(spec.space, handle);
        Ok(handle)
    }

    /// Returns an unused index, or reclaims the index of a space that has no blocks.
    fn vacant_index(&mut self) -> Option<usize> {
        if self.list.len() < usize::from(SPACES_MAX) {
            return Some(self.list.len());
        }
        let vacant = |entry: &Option<Space>| entry.is_none_or(|space| space.records == 0);
        let index = self.list.iter().position(vacant)?;
        if let Some(space) = self.list[index].take() {
            if space.dropped {
                self.dropped.remove(&space.number);
            } else {
                self.handles.remove(&space.number);
            }
        }
        Some(index)
    }

    /// Makes a space unreachable. Its records keep the handle until they are gone.
    pub(crate) fn drop_space(&mut self, number: u32) {
        if let Some(handle) = self.handles.remove(&number) {
            self.get_mut(handle).dropped = true;
            self.dropped.insert(number, handle);
        }
    }

    /// Returns the shortest unit of age among spaces whose blocks expire or were dropped, or 0 if
    /// there is none.
    pub(crate) fn age_unit_ms_min(&self) -> u64 {
        let held = self.list.iter().flatten().filter(|space| space.records > 0);
        let unit = |space: &Space| {
            let dropped = space.dropped.then_some(AGE_UNIT_MS);
            space.end_unit_ms().or(dropped)
        };
        held.filter_map(unit).min().unwrap_or(0)
    }

    pub(crate) fn numbers(&self) -> Vec<u32> {
        self.handles.keys().copied().collect()
    }

    pub(crate) fn heap_bytes(&self) -> u64 {
        (self.list.capacity() * size_of::<Option<Space>>() + self.handles.capacity() * 8) as u64
    }
}
