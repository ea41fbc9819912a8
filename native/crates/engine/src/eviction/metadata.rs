//! The 32 bits of eviction metadata that are stored with each block.

const TICK_BITS: u32 = 20;
const TICK_MASK: u32 = (1 << TICK_BITS) - 1;
const TOUCHES_SHIFT: u32 = TICK_BITS;
const TOUCHES_MAX: u32 = 15;
const CLASS_SHIFT: u32 = TICK_BITS + 4;
/// There are 2^N classes for each doubling of the position, and one for each position below 32.
const CLASS_STEP_BITS: u32 = 4;
/// The last position of the last class. Later positions count as this one.
const POSITION_MAX: u32 = (1 << 19) - 1;

/// Bits 0-19 hold the tick of the last use modulo 2^20, bits 20-23 the use count, and bits 24-31
/// the class of the position. The use count is only reported, and has no effect on eviction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(transparent)]
pub(crate) struct EvictionMetadata(u32);

impl EvictionMetadata {
    /// Metadata for a block written at `tick`.
    pub(crate) fn new(tick: u32, position: u32) -> Self {
        Self(tick & TICK_MASK | 1 << TOUCHES_SHIFT | class_of_position(position) << CLASS_SHIFT)
    }

    /// Returns the metadata after a use at `tick`.
    #[inline]
    pub(crate) fn touched(self, tick: u32) -> Self {
        let touches = (self.touches() + 1).min(TOUCHES_MAX);
        let class = u32::from(self.position_class());
        Self(tick & TICK_MASK | touches << TOUCHES_SHIFT | class << CLASS_SHIFT)
    }

    /// Returns the ticks from the last use to `tick`, which are negative if the use came later. The
    /// result is correct while the two are less than 2^19 ticks (128 residence times) apart.
    #[inline]
    pub(crate) fn age(self, tick: u32) -> i32 {
        (tick.wrapping_sub(self.0) << (32 - TICK_BITS)) as i32 >> (32 - TICK_BITS)
    }

    /// How often the block was asked for, 1 to 15.
    #[inline]
    pub(crate) fn touches(self) -> u32 {
        self.0 >> TOUCHES_SHIFT & TOUCHES_MAX
    }

    /// Returns the block's position in its prefix, as a logarithmic bucket.
    #[inline]
    pub(crate) fn position_class(self) -> u8 {
        (self.0 >> CLASS_SHIFT) as u8
    }
}

/// Rounds a position down to its five leading bits, as a small floating-point number.
fn class_of_position(position: u32) -> u32 {
    let position = position.min(POSITION_MAX);
    let shift = position.max(1).ilog2().saturating_sub(CLASS_STEP_BITS);
    (shift << CLASS_STEP_BITS) + (position >> shift)
}

/// Returns the first position of a class.
pub(crate) fn position_of_class(class: u8) -> u32 {
    let shift = (u32::from(class) >> CLASS_STEP_BITS).saturating_sub(1);
    (u32::from(class) - (shift << CLASS_STEP_BITS)) << shift
}
