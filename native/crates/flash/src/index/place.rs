//! A block's location and its reclaim statistics, packed into 64 bits.

/// Handle of a space in this store, 1 to [`SPACES_MAX`]; 0 marks a free record.
pub(crate) type SpaceHandle = u16;

/// Most spaces that one store knows at a time.
pub(crate) const SPACES_MAX: u16 = (1 << HANDLE_BITS) - 1;

/// The modulus of the stored tick of a block's last use.
pub(crate) const TICKS: u8 = 64;

/// The page value of a block that is still being written.
const WRITING: u64 = PAGE_MASK;
/// The page value of a block that was deleted while it was being written.
const DOOMED: u64 = PAGE_MASK - 1;

const PAGE_BITS: u32 = 34;
const PAGE_MASK: u64 = (1 << PAGE_BITS) - 1;
const HANDLE_BITS: u32 = 14;
const HANDLE_SHIFT: u32 = PAGE_BITS;
const BIRTH_SHIFT: u32 = HANDLE_SHIFT + HANDLE_BITS;
const REUSED: u64 = 1 << (BIRTH_SHIFT + 8);
const TICK_SHIFT: u32 = 58;

/// Bits 0-33 hold the page, counted over all segments, and bits 34-47 the space's handle. Bits
/// 48-55 hold the creation time in the space's units, bit 56 whether the block was reused, and
/// bits 58-63 the tick of the last use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(transparent)]
pub(crate) struct Place(u64);

impl Place {
    pub(crate) fn writing(space: SpaceHandle, birth: u8, tick: u8) -> Self {
        Self(
            WRITING
                | u64::from(space) << HANDLE_SHIFT
                | u64::from(birth) << BIRTH_SHIFT
                | u64::from(tick % TICKS) << TICK_SHIFT,
        )
    }

    /// Returns the block's first page, or `None` while the block is being written.
    #[inline]
    pub(crate) fn page(self) -> Option<u64> {
        let page = self.0 & PAGE_MASK;
        (page < DOOMED).then_some(page)
    }

    pub(crate) fn is_doomed(self) -> bool {
        self.0 & PAGE_MASK == DOOMED
    }

    pub(crate) fn at(self, page: u64) -> Self {
        debug_assert!(page < DOOMED);
        Self(self.0 & !PAGE_MASK | page)
    }

    pub(crate) fn doomed(self) -> Self {
        Self(self.0 & !PAGE_MASK | DOOMED)
    }

    #[inline]
    pub(crate) fn space(self) -> SpaceHandle {
        (self.0 >> HANDLE_SHIFT) as u16 & SPACES_MAX
    }

    #[inline]
    pub(crate) fn birth(self) -> u8 {
        (self.0 >> BIRTH_SHIFT) as u8
    }

    /// Returns whether the block was used in a later tick than that of its write.
    pub(crate) fn is_reused(self) -> bool {
        self.0 & REUSED != 0
    }

    /// Returns the ticks since the last use, modulo [`TICKS`].
    pub(crate) fn idle_ticks(self, tick: u8) -> u8 {
        tick.wrapping_sub((self.0 >> TICK_SHIFT) as u8) % TICKS
    }

    /// Records a use at `tick`.
    #[inline]
    pub(crate) fn touched(self, tick: u8) -> Self {
        let reused = REUSED * u64::from(self.idle_ticks(tick) != 0);
        let kept = self.0 & ((1 << TICK_SHIFT) - 1);
        Self(kept | reused | u64::from(tick % TICKS) << TICK_SHIFT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_do_not_touch_one_another() {
        let place = Place::writing(SPACES_MAX, 200, 63);
        assert_eq!(place.page(), None);
        let place = place.at(PAGE_MASK - 2);
        assert_eq!(place.page(), Some(PAGE_MASK - 2));
        assert_eq!((place.space(), place.birth()), (SPACES_MAX, 200));
        assert_eq!((place.is_reused(), place.idle_ticks(63)), (false, 0));
        let touched = place.touched(64).touched(64);
        assert_eq!((touched.is_reused(), touched.idle_ticks(66)), (true, 2));
        let often = (1..9).fold(place, |place, tick| place.touched(tick));
        assert_eq!(often.birth(), 200);
        assert_eq!(often.page(), place.page());
        assert!(place.doomed().is_doomed() && place.doomed().page().is_none());
    }
}
