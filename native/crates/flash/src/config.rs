use std::path::PathBuf;

use holdfast_cipher::{Key, TRAILER_BYTES};
use thiserror::Error;

use crate::layout::{Geometry, PAGE_BYTES, pages_of};

/// The fewest flash segments that a store needs: one open for cache blocks, one open for durable
/// blocks, two in reserve, and two that are filled and reclaimed in turn.
pub const SEGMENTS_MIN: u32 = 6;
/// The most blocks that one store can index, because slot numbers have 28 bits.
pub const BLOCKS_MAX: u64 = holdfast_index::SLOTS_MAX;

/// The settings of a flash store, which are fixed while it is open.
#[derive(Debug, Clone, PartialEq)]
pub struct FlashConfig {
    /// The cluster's id. A store that another cluster created cannot be opened.
    pub cluster: [u8; 16],
    /// The node's id. A store that another node created cannot be opened.
    pub node: u64,
    /// The segment size in bytes: whole pages, from 4 MiB to 1 GiB, and unchanged since the store
    /// was created. A block may be at most a quarter of it, rounded down to a power of two.
    pub segment_bytes: u64,
    /// The most blocks in the index, from 1,024 to 2^28. Memory is allocated only as needed.
    pub blocks_max: u64,
    /// The percentage of the flash segments that durable blocks may use, from 0 to 100.
    pub durable_percent: u8,
    /// The bytes of cache blocks that may wait to be written, from 1 MiB to 64 GiB. Further cache
    /// blocks are refused. Waiting durable blocks are bounded only by their callers' memory.
    pub write_queue_bytes_max: u64,
    /// The size limit of one write, including its header. It is 64 KiB to 64 MiB, and at most a
    /// quarter of a flash segment. A larger block is written on its own.
    pub batch_bytes_max: u32,
    /// The most concurrent writes for each kind of flash segment, from 1 to 64. The default keeps
    /// more than 64 MiB in flight, even though a 4 MiB write fits only three blocks of 1 MiB.
    pub writes_in_flight_max: u32,
    /// The most concurrent reads, from 1 to 4,096.
    pub reads_in_flight_max: u32,
    /// The most reads that may wait in the queue, from 1 to 2^20. Further reads are refused.
    pub reads_queued_max: u32,
    /// The disk counts as unresponsive after this many milliseconds without a completion, from 10
    /// to 600,000.
    pub unresponsive_after_ms: u32,
    /// Whether the disk failed when the store was last open. If so, its cache blocks are dropped,
    /// because the disk may have missed deletes.
    pub distrusted: bool,
    /// The path of a marker file on another disk. If this disk fails, the store creates the file
    /// before it reports the failure. If the file exists, the caller must set `distrusted`.
    pub failed_file: Option<PathBuf>,
    /// The spaces that existed when the node last ran, in ascending order. Other spaces below the
    /// last one were deleted, and are left out if the index cannot hold all spaces of the disk.
    pub known_spaces: Vec<u32>,
    /// Whether the store is only for durable blocks. The data node then writes no cache blocks to
    /// it.
    pub durable_only: bool,
    /// The master keys of an encrypted store. Any of them opens it, and the data key is then
    /// wrapped with the first. Whether a store is encrypted is decided when it is created.
    pub master_keys: Vec<Key>,
    /// The limits on which cache blocks are written to flash.
    pub admission: AdmissionConfig,
    /// The rule for which cache blocks survive the reuse of their segment.
    pub reclaim: ReclaimConfig,
}

/// The limits on which cache blocks are written to flash.
#[derive(Debug, Clone, PartialEq)]
pub struct AdmissionConfig {
    /// The write budget for cache blocks in bytes per second, or 0 for no limit.
    pub write_bytes_per_s: u64,
    /// The seconds of unused budget that may accumulate, from 1 to 3,600.
    pub burst_s: u32,
    /// The number of ids remembered to recognize a repeated block, from 1,024 to 2^28. Each takes 4
    /// bytes.
    pub ghost_ids: u32,
}

/// The rule for which cache blocks are kept when their segment is reclaimed.
#[derive(Debug, Clone, PartialEq)]
pub struct ReclaimConfig {
    /// The most recently used blocks that fill this share of the cache segments are kept (0 to 100).
    pub kept_percent: u32,
}

impl Default for AdmissionConfig {
    fn default() -> Self {
        Self {
            write_bytes_per_s: 0,
            burst_s: 60,
            ghost_ids: 1 << 20,
        }
    }
}

impl Default for ReclaimConfig {
    fn default() -> Self {
        Self { kept_percent: 78 }
    }
}

impl Default for FlashConfig {
    fn default() -> Self {
        Self {
            cluster: [0; 16],
            node: 0,
            segment_bytes: 256 << 20,
            blocks_max: BLOCKS_MAX,
            durable_percent: 0,
            write_queue_bytes_max: 256 << 20,
            batch_bytes_max: 4 << 20,
            writes_in_flight_max: 24,
            reads_in_flight_max: 128,
            reads_queued_max: 65_536,
            unresponsive_after_ms: 3000,
            distrusted: false,
            durable_only: false,
            failed_file: None,
            known_spaces: Vec::new(),
            master_keys: Vec::new(),
            admission: AdmissionConfig::default(),
            reclaim: ReclaimConfig::default(),
        }
    }
}

/// A configuration that cannot work, and the rule it breaks.
#[derive(Debug, Error, Clone, PartialEq, Eq)]
pub enum ConfigError {
    /// The segment size is out of range or not whole pages.
    #[error("segment_bytes is {0}; it must be a multiple of 4 KiB from 4 MiB to 1 GiB")]
    SegmentBytes(u64),
    /// A number is out of range.
    #[error("{field} is {value}; it must be from {min} to {max}")]
    Range {
        /// Name of the setting.
        field: &'static str,
        /// Configured value.
        value: u64,
        /// Smallest value allowed.
        min: u64,
        /// Largest value allowed.
        max: u64,
    },
}

impl FlashConfig {
    /// Checks every rule that the fields' descriptions state.
    ///
    /// # Errors
    /// The first rule broken, with the value that breaks it.
    pub fn validate(self) -> Result<Self, ConfigError> {
        if Geometry::new(self.segment_bytes, 1).is_none() {
            return Err(ConfigError::SegmentBytes(self.segment_bytes));
        }
        let batch_max = (64 << 20).min(self.segment_bytes / 4);
        let ranges = [
            ("blocks_max", self.blocks_max, 1024, BLOCKS_MAX),
            ("durable_percent", self.durable_percent.into(), 0, 100),
            (
                "write_queue_bytes_max",
                self.write_queue_bytes_max,
                1 << 20,
                64 << 30,
            ),
            (
                "batch_bytes_max",
                self.batch_bytes_max.into(),
                64 << 10,
                batch_max,
            ),
            (
                "writes_in_flight_max",
                self.writes_in_flight_max.into(),
                1,
                64,
            ),
            (
                "reads_in_flight_max",
                self.reads_in_flight_max.into(),
                1,
                4096,
            ),
            ("reads_queued_max", self.reads_queued_max.into(), 1, 1 << 20),
            (
                "unresponsive_after_ms",
                self.unresponsive_after_ms.into(),
                10,
                600_000,
            ),
            ("admission.burst_s", self.admission.burst_s.into(), 1, 3600),
            (
                "admission.ghost_ids",
                self.admission.ghost_ids.into(),
                1024,
                1 << 28,
            ),
            (
                "reclaim.kept_percent",
                self.reclaim.kept_percent.into(),
                0,
                100,
            ),
        ];
        ranges.into_iter().try_for_each(check_range)?;
        Ok(self)
    }

    pub(crate) fn batch_pages_max(&self) -> u32 {
        self.batch_bytes_max / PAGE_BYTES as u32
    }

    /// Returns the size of the largest block that the store accepts, in bytes.
    #[must_use]
    pub fn block_bytes_max(&self) -> u32 {
        ((1 << self.segment_bytes.ilog2()) / 4 - PAGE_BYTES as u64) as u32 - self.trailer_bytes()
    }

    pub(crate) fn stored_pages(&self, block_bytes: u32) -> u32 {
        pages_of(u64::from(block_bytes) + u64::from(self.trailer_bytes()))
    }

    fn trailer_bytes(&self) -> u32 {
        match self.master_keys.is_empty() {
            true => 0,
            false => TRAILER_BYTES as u32,
        }
    }
}

fn check_range((field, value, min, max): (&'static str, u64, u64, u64)) -> Result<(), ConfigError> {
    if (min..=max).contains(&value) {
        return Ok(());
    }
    Err(ConfigError::Range {
        field,
        value,
        min,
        max,
    })
}
