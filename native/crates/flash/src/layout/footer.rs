use holdfast_checksum::crc32c;

use super::fields::{bytes_at, check, check_length, invalid, put, u32_at, u64_at};
use super::{
    ENTRY_BYTES, Entry, FORMAT_VERSION, Geometry, HEAD_BYTES, LayoutError, PAGE_BYTES, SegmentKind,
    StoreId, pages_of,
};

const MAGIC: [u8; 4] = *b"HFSF";
const CRC_AT: usize = HEAD_BYTES - 4;
const ENTRIES_CRC_AT: usize = HEAD_BYTES - 8;
const WHAT: &str = "footer";

/// The last 64 bytes of a closed segment. The entries of all the segment's records precede them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FooterTail {
    /// The id of the store that wrote the footer.
    pub store: StoreId,
    /// The flash segment's sequence number, as in its head.
    pub sequence: u64,
    /// The flash segment's salt, as in its head.
    pub salt: u64,
    /// Whether the segment holds cache or durable blocks.
    pub kind: SegmentKind,
    /// The number of entries in the footer.
    pub entries: u32,
    /// When the segment was closed, Unix seconds.
    pub closed_at: u64,
    /// CRC-32C of the entries.
    pub entries_crc: u32,
}

impl FooterTail {
    /// Returns the number of pages in a footer with `entries` entries.
    #[must_use]
    pub fn footer_pages(entries: usize) -> u32 {
        pages_of((entries * ENTRY_BYTES + HEAD_BYTES) as u64)
    }

    /// Returns the number of pages in the footer that ends with this tail.
    #[must_use]
    pub fn pages(&self) -> u32 {
        Self::footer_pages(self.entries as usize)
    }

    /// Decodes the tail from the last bytes of `bytes`.
    ///
    /// # Errors
    /// The bytes are not a footer, are damaged, have an unknown version, or count more entries than
    /// fit into a segment.
    pub fn decode(bytes: &[u8], geometry: &Geometry) -> Result<Self, LayoutError> {
        let tail = &bytes[bytes.len().saturating_sub(HEAD_BYTES)..];
        check(tail, MAGIC, WHAT, CRC_AT)?;
        let entries = u32_at(tail, 32);
        let capacity = geometry.segment_bytes() - PAGE_BYTES as u64;
        if u64::from(entries) * (ENTRY_BYTES as u64) + HEAD_BYTES as u64 > capacity {
            return Err(invalid(WHAT, "entries", entries.into()));
        }
        Ok(Self {
            store: bytes_at(tail, 8),
            sequence: u64_at(tail, 24),
            kind: SegmentKind::decode(tail[6], WHAT)?,
            entries,
            closed_at: u64_at(tail, 40),
            salt: u64_at(tail, 48),
            entries_crc: u32_at(tail, ENTRIES_CRC_AT),
        })
    }
}

/// Encodes the footer into `out`, which must be [`FooterTail::footer_pages`] zeroed pages. The
/// count and checksum of the entries are computed here, not taken from `tail`.
///
/// # Panics
/// Panics if `out` is too small.
pub fn encode_footer(tail: &FooterTail, entries: &[Entry], out: &mut [u8]) {
    let tail_at = out.len() - HEAD_BYTES;
    let start = tail_at - entries.len() * ENTRY_BYTES;
    for (place, entry) in out[start..tail_at]
        .as_chunks_mut::<ENTRY_BYTES>()
        .0
        .iter_mut()
        .zip(entries)
    {
        entry.encode(place);
    }
    let entries_crc = crc32c(&out[start..tail_at]);
    let out = &mut out[tail_at..];
    put(out, 0, &MAGIC);
    put(out, 4, &FORMAT_VERSION.to_le_bytes());
    out[6] = tail.kind as u8;
    put(out, 8, &tail.store);
    put(out, 24, &tail.sequence.to_le_bytes());
    put(out, 32, &(entries.len() as u32).to_le_bytes());
    put(out, 40, &tail.closed_at.to_le_bytes());
    put(out, 48, &tail.salt.to_le_bytes());
    put(out, ENTRIES_CRC_AT, &entries_crc.to_le_bytes());
    let crc = crc32c(&out[..CRC_AT]);
    put(out, CRC_AT, &crc.to_le_bytes());
}

/// Decodes a footer's entries. `bytes` must end where the segment ends, and contain the whole
/// footer.
///
/// # Errors
/// The bytes are too few, or the entries are damaged or invalid.
pub fn decode_footer(
    tail: &FooterTail,
    bytes: &[u8],
    geometry: &Geometry,
) -> Result<Vec<Entry>, LayoutError> {
    let needed = tail.entries as usize * ENTRY_BYTES + HEAD_BYTES;
    check_length(bytes, WHAT, needed)?;
    let entries = &bytes[bytes.len() - needed..bytes.len() - HEAD_BYTES];
    if crc32c(entries) != tail.entries_crc {
        return Err(LayoutError::Checksum { what: WHAT });
    }
    entries
        .as_chunks::<ENTRY_BYTES>()
        .0
        .iter()
        .map(|bytes| Entry::decode(bytes, geometry))
        .collect()
}
