use thiserror::Error;

/// Smallest extent, bytes.
pub const EXTENT_BYTES_MIN: u64 = 1 << 20;
/// Largest extent, bytes.
pub const EXTENT_BYTES_MAX: u64 = 256 << 20;
/// The default extent size, in bytes.
pub const EXTENT_BYTES_DEFAULT: u64 = 16 << 20;
/// The most slots that one engine can address.
pub const SLOTS_MAX: u64 = holdfast_index::SLOTS_MAX;

/// The settings of an engine, which are fixed for its lifetime.
#[derive(Debug, Clone)]
pub struct EngineConfig {
    /// Memory for payload, bytes; a multiple of `extent_bytes`.
    pub arena_bytes: u64,
    /// The size of an arena extent: a power of two from 1 to 256 MiB. Memory is assigned to a
    /// tenant and block size in whole extents, and a block must fit in one extent. Each extent uses
    /// one file descriptor.
    pub extent_bytes: u64,
    /// Whether to touch every page at start-up, so that no request waits for a page fault.
    pub prefault: bool,
    /// Asks the kernel for huge pages. The engine also works if the kernel grants none.
    pub huge_pages: bool,
    /// Aligns and pads the slots of blocks of 64 KiB or more to whole pages, so that a disk can
    /// read directly into them. This costs less than one page per block.
    pub page_slots: bool,
    /// The most bytes that one tenant may pin with [`crate::Engine::pin`]. Pins can end early if
    /// the tenant uses more than its equal share of the arena.
    pub pin_bytes_max: u64,
    /// The number of blocks to size the index for at start-up. This is a hint, not a limit.
    pub index_blocks_max: Option<u64>,
    /// How blocks are chosen for eviction.
    pub eviction: EvictionConfig,
}

impl Default for EngineConfig {
    fn default() -> Self {
        Self {
            arena_bytes: 1 << 30,
            extent_bytes: EXTENT_BYTES_DEFAULT,
            prefault: true,
            huge_pages: true,
            page_slots: false,
            pin_bytes_max: 256 << 20,
            index_blocks_max: None,
            eviction: EvictionConfig::default(),
        }
    }
}

/// The settings that control which blocks are evicted.
#[derive(Debug, Clone)]
pub struct EvictionConfig {
    /// The number of slots examined per eviction, from 2 to 1024. Victims come from the
    /// worst-ranked 1/`scan_slots` of their class.
    pub scan_slots: u32,
    /// The most slots that are scanned to choose one batch of eviction victims, from 1024 to 2^24.
    /// A class with more slots is scanned in parts. The list of victims takes 16 x
    /// `window_slots_max` / `scan_slots` bytes per class.
    pub window_slots_max: u32,
}

impl Default for EvictionConfig {
    fn default() -> Self {
        Self {
            scan_slots: 64,
            window_slots_max: 1 << 18,
        }
    }
}

/// A configuration that cannot work, and the rule it breaks.
#[derive(Debug, Error, Clone, PartialEq, Eq)]
pub enum ConfigError {
    /// The extent size is out of range or not a power of two.
    #[error(
        "extent_bytes is {0}; it must be a power of two from {EXTENT_BYTES_MIN} to \
         {EXTENT_BYTES_MAX}"
    )]
    ExtentBytes(u64),
    /// The arena's size is not a positive multiple of the extent size.
    #[error(
        "arena_bytes is {arena_bytes}; it must be a positive multiple of extent_bytes \
         ({extent_bytes})"
    )]
    ArenaBytes {
        /// Configured arena, bytes.
        arena_bytes: u64,
        /// Configured extent, bytes.
        extent_bytes: u64,
    },
    /// The arena has more extents than the engine can address.
    #[error(
        "arena_bytes / extent_bytes is {extents}, at most {extents_max}; choose larger extents"
    )]
    TooManyExtents {
        /// The number of extents that the settings result in.
        extents: u64,
        /// The most extents that an arena can have.
        extents_max: u64,
    },
    /// An eviction setting is out of range.
    #[error("eviction.{field} is {value}; it must be from {min} to {max}")]
    Eviction {
        /// Name of the setting.
        field: &'static str,
        /// Configured value.
        value: u32,
        /// Smallest value allowed.
        min: u32,
        /// Largest value allowed.
        max: u32,
    },
    /// `index_blocks_max` exceeds the number of blocks that the engine can address.
    #[error("index_blocks_max is {0}; at most {SLOTS_MAX}")]
    IndexBlocks(u64),
}

/// Most extents in one arena.
pub const EXTENTS_MAX: u64 = 1 << 18;

impl EngineConfig {
    /// Checks every rule that the fields' descriptions state.
    ///
    /// # Errors
    /// The first rule broken, with the value that breaks it.
    pub fn validate(self) -> Result<Self, ConfigError> {
        let extent_bytes = self.extent_bytes;
        if !extent_bytes.is_power_of_two()
            || !(EXTENT_BYTES_MIN..=EXTENT_BYTES_MAX).contains(&extent_bytes)
        {
            return Err(ConfigError::ExtentBytes(extent_bytes));
        }
        if self.arena_bytes == 0 || !self.arena_bytes.is_multiple_of(extent_bytes) {
            return Err(ConfigError::ArenaBytes {
                arena_bytes: self.arena_bytes,
                extent_bytes,
            });
        }
        let extents = self.arena_bytes / extent_bytes;
        if extents > EXTENTS_MAX {
            return Err(ConfigError::TooManyExtents {
                extents,
                extents_max: EXTENTS_MAX,
            });
        }
        if let Some(blocks) = self.index_blocks_max
            && blocks > SLOTS_MAX
        {
            return Err(ConfigError::IndexBlocks(blocks));
        }
        let eviction = &self.eviction;
        let bounded = [
            ("scan_slots", eviction.scan_slots, 2, 1024),
            ("window_slots_max", eviction.window_slots_max, 1024, 1 << 24),
        ];
        for (field, value, min, max) in bounded {
            if !(min..=max).contains(&value) {
                return Err(ConfigError::Eviction {
                    field,
                    value,
                    min,
                    max,
                });
            }
        }
        Ok(self)
    }
}
