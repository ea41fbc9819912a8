use super::data_key;
use super::disk_calls::{read_all, write_all};
use crate::config::SEGMENTS_MIN;
use crate::disk::Disk;
use crate::encryption::Encryption;
use crate::layout::{Geometry, LayoutError, PAGE_BYTES, StoreId, Superblock};
use crate::random::random_number;
use crate::{FlashConfig, FlashError, PageMemory};

/// The number of segment heads that are zeroed concurrently when a store is created.
const WINDOW: u32 = 256;

/// Returns the disk's superblock, its data key, and whether this call created the store.
pub(super) fn find_or_create(
    config: &FlashConfig,
    disk: &mut dyn Disk,
    now_s: u64,
) -> Result<(Superblock, Encryption, bool), FlashError> {
    if disk.size_bytes() < 2 * PAGE_BYTES as u64 {
        return Err(too_small(config, disk));
    }
    let mut pages = read_all(disk, &[(0, 1), (PAGE_BYTES as u64, 1)])?;
    let second = pages.pop().and_then(Result::ok);
    let first = match pages.pop() {
        Some(Ok(page)) => Some(page),
        // A read error is fatal only if the copy is unreadable too.
        Some(Err(source)) if second.is_none() => {
            return Err(FlashError::Io {
                step: "read",
                offset: 0,
                source,
            });
        }
        _ => None,
    };
    let found: Vec<PageMemory> = [first, second].into_iter().flatten().collect();
    if found.len() == 2 && found.iter().all(|page| page.iter().all(|&byte| byte == 0)) {
        let (superblock, encryption) = create(config, disk, now_s)?;
        return Ok((superblock, encryption, true));
    }
    let decoded: Vec<_> = found.iter().map(|page| Superblock::decode(page)).collect();
    let copies: Vec<Superblock> = decoded.iter().flatten().copied().collect();
    if let Some(first) = copies.first() {
        check(config, disk, first)?;
        let (encryption, wrapped_key) = data_key::unlock(&config.master_keys, &copies)?;
        let superblock = Superblock {
            wrapped_key,
            ..*first
        };
        upgrade(disk, &superblock, &found)?;
        return Ok((superblock, encryption, false));
    }
    let error = decoded.into_iter().find_map(Result::err);
    let source = error.unwrap_or(LayoutError::Magic { what: "superblock" });
    Err(match source {
        LayoutError::Version { .. } => FlashError::Version { source },
        _ => FlashError::NotAStore { source },
    })
}

/// Rewrites the superblocks if they have an older master key or format version. Once the version is
/// raised, old releases that do not know stamps refuse to open the store. The two copies are
/// written one at a time, so that a crash leaves one intact.
fn upgrade(
    disk: &mut dyn Disk,
    superblock: &Superblock,
    found: &[PageMemory],
) -> Result<(), FlashError> {
    let current = superblock.encode();
    let is_older = |page: &PageMemory| Superblock::decode(page).is_ok() && page[..] != current;
    if !found.iter().any(is_older) {
        return Ok(());
    }
    // Rewrite a damaged page first, so that the only intact copy is never at risk.
    let mut offsets = [PAGE_BYTES as u64, 0];
    if Superblock::decode(&found[0]).is_err() {
        offsets.reverse();
    }
    for offset in offsets {
        let mut page = PageMemory::new(PAGE_BYTES);
        page.copy_from_slice(&current);
        write_all(disk, vec![(offset, page)])?;
    }
    Ok(())
}

/// Returns the segment size of the store on a disk, or `None` if no superblock can be read.
pub fn segment_bytes_of(disk: &mut dyn Disk) -> Option<u64> {
    if disk.size_bytes() < 2 * PAGE_BYTES as u64 {
        return None;
    }
    let pages = read_all(disk, &[(0, 1), (PAGE_BYTES as u64, 1)]).ok()?;
    let pages = pages.into_iter().filter_map(Result::ok);
    let mut found = pages.filter_map(|page| Superblock::decode(&page).ok());
    found.next().map(|found| found.geometry.segment_bytes())
}

/// Returns the cluster and node ids from the first valid superblock in `head`, a disk's first
/// bytes.
#[must_use]
pub fn owner_of(head: &[u8]) -> Option<([u8; 16], u64)> {
    let mut pages = head.as_chunks::<PAGE_BYTES>().0.iter().take(2);
    let found = pages.find_map(|page| Superblock::decode(page).ok())?;
    Some((found.cluster, found.node))
}

/// Checks that the store belongs to this node, and matches the disk and the configuration.
fn check(config: &FlashConfig, disk: &dyn Disk, found: &Superblock) -> Result<(), FlashError> {
    let foreign = |what, found, expected| FlashError::Foreign {
        what,
        found,
        expected,
    };
    if found.cluster != config.cluster {
        let names = [found.cluster, config.cluster].map(|id| hexadecimal(&id));
        let [found, expected] = names;
        return Err(foreign("cluster", found, expected));
    }
    if found.node != config.node {
        let (found, expected) = (found.node.to_string(), config.node.to_string());
        return Err(foreign("node", found, expected));
    }
    let segment_bytes = found.geometry.segment_bytes();
    if segment_bytes != config.segment_bytes {
        return Err(FlashError::SegmentBytes {
            configured: config.segment_bytes,
            found: segment_bytes,
        });
    }
    let needed_bytes = found.geometry.disk_bytes();
    if disk.size_bytes() < needed_bytes {
        return Err(FlashError::DiskTooSmall {
            disk_bytes: disk.size_bytes(),
            needed_bytes,
        });
    }
    Ok(())
}

fn too_small(config: &FlashConfig, disk: &dyn Disk) -> FlashError {
    FlashError::DiskTooSmall {
        disk_bytes: disk.size_bytes(),
        needed_bytes: Geometry::lead_in_bytes(config.segment_bytes)
            + u64::from(SEGMENTS_MIN) * config.segment_bytes,
    }
}

/// Creates a store. It marks every segment as free before it writes the superblock.
fn create(
    config: &FlashConfig,
    disk: &mut dyn Disk,
    now_s: u64,
) -> Result<(Superblock, Encryption), FlashError> {
    let lead_in_bytes = Geometry::lead_in_bytes(config.segment_bytes);
    let segments = disk.size_bytes().saturating_sub(lead_in_bytes) / config.segment_bytes;
    let segments = u32::try_from(segments).unwrap_or(u32::MAX);
    let geometry = Geometry::new(config.segment_bytes, segments)
        .filter(|geometry| geometry.segments() >= SEGMENTS_MIN)
        .ok_or_else(|| too_small(config, disk))?;
    let (encryption, wrapped_key) = data_key::create(&config.master_keys);
    let superblock = Superblock {
        cluster: config.cluster,
        node: config.node,
        store: random_id(),
        created_at: now_s,
        geometry,
        wrapped_key,
    };
    for start in (0..segments).step_by(WINDOW as usize) {
        let end = segments.min(start + WINDOW);
        let heads = (start..end).map(|segment| {
            let head = PageMemory::new(PAGE_BYTES);
            (geometry.offset(segment, 0), head)
        });
        write_all(disk, heads.collect())?;
    }
    let mut pages = PageMemory::new(2 * PAGE_BYTES);
    for page in pages.as_chunks_mut::<PAGE_BYTES>().0 {
        page.copy_from_slice(&superblock.encode());
    }
    write_all(disk, vec![(0, pages)])?;
    Ok((superblock, encryption))
}

fn random_id() -> StoreId {
    let mut id = [0; 16];
    for half in id.as_chunks_mut::<8>().0 {
        half.copy_from_slice(&random_number().to_le_bytes());
    }
    id
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
