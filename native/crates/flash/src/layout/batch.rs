use holdfast_checksum::Crc32c;

use super::fields::{bytes_at, check_length, invalid, put, u32_at, u64_at, version};
use super::{ENTRY_BYTES, Entry, FORMAT_VERSION, Geometry, HEAD_BYTES, LayoutError, PAGE_BYTES};
use super::{StoreId, pages_of};

const MAGIC: [u8; 4] = *b"HFBA";
const CRC_AT: usize = HEAD_BYTES - 4;
const WHAT: &str = "batch";

/// The most entries in one batch. The head and entries then fill four pages, and the batch stays
/// within the limit on the buffers of one vectored write.
pub const BATCH_ENTRIES_MAX: usize = 4 * PAGE_BYTES / ENTRY_BYTES - 1;

/// The head of a batch. The entries follow it, and then the payloads, each starting on a page
/// boundary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchHead {
    /// The id of the store that wrote the batch.
    pub store: StoreId,
    /// The sequence number of the flash segment that holds the batch.
    pub sequence: u64,
    /// The salt of the flash segment that holds the batch.
    pub salt: u64,
    /// Number of the batch in its segment, from 0.
    pub number: u32,
    /// The number of entries, from 1 to [`BATCH_ENTRIES_MAX`].
    pub entries: u32,
    /// Pages of head, entries and payloads together.
    pub pages: u32,
    /// When this batch was written, the segment's batches below this number were known to be
    /// synced.
    pub synced: u32,
}

impl BatchHead {
    /// Returns the number of pages that the head and `entries` entries occupy.
    #[must_use]
    pub fn head_pages(entries: usize) -> u32 {
        pages_of((HEAD_BYTES + entries * ENTRY_BYTES) as u64)
    }
}

/// Encodes the head and entries into `out`, which must be [`BatchHead::head_pages`] zeroed pages.
///
/// # Panics
/// Panics if `out` is too small, or if the head's count differs from the number of entries.
pub fn encode_batch(head: &BatchHead, entries: &[Entry], out: &mut [u8]) {
    assert_eq!(head.entries as usize, entries.len(), "entries of a batch");
    put(out, 0, &MAGIC);
    put(out, 4, &FORMAT_VERSION.to_le_bytes());
    put(out, 8, &head.store);
    put(out, 24, &head.sequence.to_le_bytes());
    put(out, 32, &head.number.to_le_bytes());
    put(out, 36, &head.entries.to_le_bytes());
    put(out, 40, &head.pages.to_le_bytes());
    put(out, 44, &head.synced.to_le_bytes());
    put(out, 48, &head.salt.to_le_bytes());
    for (number, entry) in entries.iter().enumerate() {
        entry.encode(&mut out[HEAD_BYTES + number * ENTRY_BYTES..]);
    }
    let crc = checksum(out, entries.len());
    put(out, CRC_AT, &crc.to_le_bytes());
}

/// Decodes a batch's head and entries from the start of `bytes`.
///
/// # Errors
/// The bytes are not a batch, are damaged or truncated, have an unknown version, or hold an invalid
/// value.
pub fn decode_batch(
    bytes: &[u8],
    geometry: &Geometry,
) -> Result<(BatchHead, Vec<Entry>), LayoutError> {
    check_length(bytes, WHAT, HEAD_BYTES)?;
    if bytes[..4] != MAGIC {
        return Err(LayoutError::Magic { what: WHAT });
    }
    let head = BatchHead {
        store: bytes_at(bytes, 8),
        sequence: u64_at(bytes, 24),
        number: u32_at(bytes, 32),
        entries: u32_at(bytes, 36),
        pages: u32_at(bytes, 40),
        synced: u32_at(bytes, 44),
        salt: u64_at(bytes, 48),
    };
    let count = head.entries as usize;
    if count == 0 || count > BATCH_ENTRIES_MAX {
        return Err(invalid(WHAT, "entries", head.entries.into()));
    }
    let needed = HEAD_BYTES + count * ENTRY_BYTES;
    check_length(bytes, WHAT, needed)?;
    if checksum(bytes, count) != u32_at(bytes, CRC_AT) {
        return Err(LayoutError::Checksum { what: WHAT });
    }
    version(bytes, WHAT)?;
    let entries = bytes[HEAD_BYTES..needed]
        .as_chunks::<ENTRY_BYTES>()
        .0
        .iter()
        .map(|bytes| Entry::decode(bytes, geometry))
        .collect::<Result<Vec<_>, _>>()?;
    if head.pages < BatchHead::head_pages(count) || head.pages > geometry.segment_pages() {
        return Err(invalid(WHAT, "pages", head.pages.into()));
    }
    Ok((head, entries))
}

/// Returns the checksum of the head, excluding its checksum field, and of the entries.
fn checksum(bytes: &[u8], entries: usize) -> u32 {
    let mut checksum = Crc32c::new();
    checksum.update(&bytes[..CRC_AT]);
    checksum.update(&bytes[HEAD_BYTES..HEAD_BYTES + entries * ENTRY_BYTES]);
    checksum.value()
}
