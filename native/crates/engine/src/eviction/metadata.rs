//! The 32 bits of eviction metadata that are stored with each block.

const TICK_BITS: u32 = 20;
const TICK_MASK: u32 = (1 << TICK_BITS) - 1;
const TOUCHES_SHIFT: u32 = TICK_BITS;
const CLASS_SHIFT: u32 = TICK_BITS + 4;
const KIND_SHIFT: u32 = TICK_BITS + 8;
const KIND_MASK: u32 = 3 << KIND_SHIFT;

pub(crate) const TOUCHES_MAX: u32 = 15;

/// Whether a block was the deepest of its put, that is, the one with the largest position in the
/// prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum BlockKind {
    /// The block was not the deepest of its put, or it has been used since.
    Ordinary = 0,
    /// The block was the deepest of its put and has not been used since.
    Deepest = 1 << KIND_SHIFT,
    /// A deepest block that is ranked as an ordinary one, to measure how often deepest blocks are
    /// reused.
    DeepestSample = 2 << KIND_SHIFT,
}

/// The 32 bits that the eviction policy stores with each block.
///
/// Bits 0-19 hold the tick of the last use modulo 2^20, bits 20-23 the use count, bits 24-27 the
/// class of the position, and bits 28-29 the [`BlockKind`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(transparent)]
pub struct EvictionMetadata(u32);

impl EvictionMetadata {
    /// Metadata for a block written at `tick`.
    pub fn new(tick: u32, touches: u32, position: u32, kind: BlockKind) -> Self {
        let class = u32::from(class_of_position(position));
        Self(
            tick & TICK_MASK
                | touches.min(TOUCHES_MAX) << TOUCHES_SHIFT
                | class << CLASS_SHIFT
                | kind as u32,
        )
    }

    /// Returns the metadata after a use at `tick`. `counted` is false if the use is so soon after
    /// the previous one that both count as one. A counted use makes a deepest block ordinary.
    pub fn touched(self, tick: u32, counted: bool) -> Self {
        let touches = (self.touches() + u32::from(counted)).min(TOUCHES_MAX);
        let mut kept = self.0 & !(TICK_MASK | TOUCHES_MAX << TOUCHES_SHIFT);
        if counted {
            kept &= !KIND_MASK;
        }
        Self(kept | tick & TICK_MASK | touches << TOUCHES_SHIFT)
    }

    /// Returns the ticks from the last use to `tick`, which are negative if the use came later. The
    /// result is correct while the two are less than 2^19 ticks (128 residence times) apart.
    #[inline]
    pub fn age(self, tick: u32) -> i32 {
        (tick.wrapping_sub(self.0) << (32 - TICK_BITS)) as i32 >> (32 - TICK_BITS)
    }

    /// How often the block was asked for, 1 to 15.
    #[inline]
    pub fn touches(self) -> u32 {
        self.0 >> TOUCHES_SHIFT & TOUCHES_MAX
    }

    /// Returns the block's position in its prefix, as a logarithmic bucket from 0 to 15.
    #[inline]
    pub fn position_class(self) -> u8 {
        (self.0 >> CLASS_SHIFT & 0xF) as u8
    }

    /// Returns whether the block was the deepest of its put.
    #[inline]
    pub fn kind(self) -> BlockKind {
        match (self.0 & KIND_MASK) >> KIND_SHIFT {
            0 => BlockKind::Ordinary,
            1 => BlockKind::Deepest,
            _ => BlockKind::DeepestSample,
        }
    }
}

/// The first position of each class. There are two classes for each doubling of the position.
const CLASS_STARTS: [u32; 16] = [0, 1, 2, 3, 4, 6, 8, 12, 16, 24, 32, 48, 64, 96, 128, 192];

fn class_of_position(position: u32) -> u8 {
    (CLASS_STARTS.partition_point(|&start| start <= position) - 1) as u8
}

pub(crate) fn position_of_class(class: u8) -> u32 {
    CLASS_STARTS[usize::from(class & 0xF)]
}
