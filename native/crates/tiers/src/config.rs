use std::path::PathBuf;
use std::time::Duration;

use holdfast_engine::Millis;
use holdfast_flash::disk::{Disk, ThreadDisk, UringDisk};
use holdfast_flash::layout::{Geometry, PAGE_BYTES};
use holdfast_flash::{AdmissionConfig, FlashConfig, FlashError, FlashStore, Key, OpenReport};

/// The io_uring queue depth.
const OPERATIONS_MAX: u32 = 256;
/// The number of I/O threads on hosts that do not allow io_uring.
const DISK_THREADS: usize = 32;
/// The bytes that one step verifies when a disk is checked after a failure.
const CHECK_STEP_BYTES: u64 = 1 << 30;
/// The check fails if one step makes no progress in this time.
const CHECK_STEP_DEADLINE: Duration = Duration::from_secs(120);
/// The smallest desirable number of segments, which keeps each one a small part of the store.
const SEGMENTS_WANTED: u64 = 32;
/// The smallest and largest flash segment size in bytes, before it is stretched to fit the disk.
const SEGMENT_BYTES: (u64, u64) = (4 << 20, 256 << 20);

/// The flash of one node, as its operator describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FlashSettings {
    /// The path of a block device, or of a file that is created if it does not exist.
    pub path: PathBuf,
    /// Size of the file, bytes, at least 28 MiB; a block device is used whole.
    pub bytes: u64,
    /// The long-term write rate of cache blocks in bytes per second, or 0 for no limit.
    pub write_bytes_per_s: u64,
    /// The percentage of the flash that durable blocks may use, 0 to 100.
    pub durable_percent: u8,
    /// Cache blocks stay in memory only.
    pub durable_only: bool,
    /// Whether the disk failed during its last use. If so, opening it drops the cache blocks,
    /// because deletes may not have reached it, and verifies the checksums of the durable blocks.
    pub distrusted: bool,
    /// A marker file, on another disk, that is created when this disk fails, so that the next start
    /// treats this disk as distrusted.
    pub failed_file: Option<PathBuf>,
    /// See [`FlashConfig::known_spaces`].
    pub known_spaces: Vec<u32>,
    /// Master keys, the current one first. Without any, the store is not encrypted.
    pub master_keys: Vec<Key>,
}

impl FlashSettings {
    /// Opens a node's flash store, or creates it on an empty disk. `now` is in Unix milliseconds.
    ///
    /// # Errors
    /// The file cannot be used, or holds something other than this node's store.
    pub fn open(
        &self,
        cluster: [u8; 16],
        node: u64,
        now: Millis,
    ) -> Result<(FlashStore, OpenReport), FlashError> {
        let mut disk: Box<dyn Disk> = match UringDisk::open(&self.path, self.bytes, OPERATIONS_MAX)
        {
            Ok(disk) => Box::new(disk),
            Err(FlashError::Ring { .. }) => {
                Box::new(ThreadDisk::open(&self.path, self.bytes, DISK_THREADS)?)
            }
            Err(error) => return Err(error),
        };
        let found = holdfast_flash::segment_bytes_of(disk.as_mut());
        let segment_bytes = found.unwrap_or_else(|| segment_bytes_for(disk.size_bytes()));
        let config = FlashConfig {
            cluster,
            node,
            segment_bytes,
            batch_bytes_max: (segment_bytes / 4).min(4 << 20) as u32,
            durable_percent: self.durable_percent,
            durable_only: self.durable_only,
            distrusted: self.distrusted,
            failed_file: self.failed_file.clone(),
            known_spaces: self.known_spaces.clone(),
            master_keys: self.master_keys.clone(),
            admission: AdmissionConfig {
                write_bytes_per_s: self.write_bytes_per_s,
                ..AdmissionConfig::default()
            },
            ..FlashConfig::default()
        };
        let (store, report) = FlashStore::open(config, disk, now)?;
        if self.distrusted {
            self.check(&store)?;
        }
        Ok((store, report))
    }

    /// Verifies every block, however long that takes, and drops the bad ones. Other nodes may rely
    /// on a block here as the last copy, so none may count as stored without a check.
    fn check(&self, store: &FlashStore) -> Result<(), FlashError> {
        let mut from = 0;
        loop {
            let step = store.verify(from, CHECK_STEP_BYTES, CHECK_STEP_DEADLINE);
            if step.hurried && step.next == from {
                let path = self.path.clone();
                return Err(FlashError::Unchecked { path });
            }
            from = step.next;
            if from == 0 {
                return Ok(());
            }
        }
    }
}

/// Returns the segment size for a new store on a disk of this size.
///
/// The size is at least 33/32 of a power of two. The extra 32nd holds the segment's metadata and
/// the last page of each erasure chunk. Blocks of 2^n or 2^n + 32 bytes thus fill a segment without
/// wasting the room of a whole block. The size is then raised until the segments cover the disk.
fn segment_bytes_for(disk_bytes: u64) -> u64 {
    let (least, most) = SEGMENT_BYTES;
    let wanted = (disk_bytes / SEGMENTS_WANTED).clamp(least, most);
    let shortest = (1 << wanted.ilog2()) / 32 * 33;
    let reserved = disk_bytes.saturating_sub(Geometry::lead_in_bytes(shortest));
    let stretched = reserved
        .checked_div(reserved / shortest)
        .unwrap_or(shortest);
    // A batch may be a quarter of a segment, and is whole pages.
    stretched - stretched % (4 * PAGE_BYTES as u64)
}
