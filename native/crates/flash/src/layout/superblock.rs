use holdfast_checksum::crc32c;
use holdfast_cipher::WrappedKey;

use super::fields::{bytes_at, check, invalid, put, u32_at, u64_at};
use super::{FORMAT_VERSION, Geometry, LayoutError, PAGE_BYTES, StoreId};

const MAGIC: [u8; 4] = *b"HFSB";
const CRC_AT: usize = 72;
/// The version of an encrypted store's superblock. Releases without encryption refuse it.
const ENCRYPTED_VERSION: u16 = 0x8000 | FORMAT_VERSION;
const KEY_AT: usize = 80;
const KEY_CRC_AT: usize = KEY_AT + size_of::<WrappedKey>();
const WHAT: &str = "superblock";

/// The owner and geometry of a store. Page 0 holds the superblock, and page 1 a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Superblock {
    /// The id of the cluster that owns the store.
    pub cluster: [u8; 16],
    /// The id of the node that owns the store.
    pub node: u64,
    /// The store's random id.
    pub store: StoreId,
    /// When the store was created, in Unix seconds.
    pub created_at: u64,
    /// How the disk is divided.
    pub geometry: Geometry,
    /// The data key of an encrypted store.
    pub wrapped_key: Option<WrappedKey>,
}

impl Superblock {
    /// Encodes the superblock as one page.
    #[must_use]
    pub fn encode(&self) -> [u8; PAGE_BYTES] {
        let mut page = [0; PAGE_BYTES];
        put(&mut page, 0, &MAGIC);
        put(&mut page, 4, &FORMAT_VERSION.to_le_bytes());
        put(&mut page, 8, &self.cluster);
        put(&mut page, 24, &self.node.to_le_bytes());
        put(&mut page, 32, &self.store);
        put(&mut page, 48, &self.created_at.to_le_bytes());
        put(&mut page, 56, &(PAGE_BYTES as u32).to_le_bytes());
        put(&mut page, 60, &self.geometry.segments().to_le_bytes());
        put(&mut page, 64, &self.geometry.segment_bytes().to_le_bytes());
        if let Some(key) = &self.wrapped_key {
            put(&mut page, 4, &ENCRYPTED_VERSION.to_le_bytes());
            put(&mut page, KEY_AT, key);
            put(&mut page, KEY_CRC_AT, &crc32c(key).to_le_bytes());
        }
        let crc = crc32c(&page[..CRC_AT]);
        put(&mut page, CRC_AT, &crc.to_le_bytes());
        page
    }

    /// Decodes a superblock from its page.
    ///
    /// # Errors
    /// The page is not a superblock, is damaged, has an unknown version, or has an invalid
    /// geometry.
    pub fn decode(page: &[u8]) -> Result<Self, LayoutError> {
        let wrapped_key = match check(page, MAGIC, WHAT, CRC_AT) {
            Err(LayoutError::Version {
                found: ENCRYPTED_VERSION,
                ..
            }) => Some(decode_key(page)?),
            checked => checked.map(|()| None)?,
        };
        let page_bytes = u32_at(page, 56);
        if page_bytes as usize != PAGE_BYTES {
            return Err(invalid(WHAT, "page bytes", page_bytes.into()));
        }
        let (segment_bytes, segments) = (u64_at(page, 64), u32_at(page, 60));
        let geometry = Geometry::new(segment_bytes, segments).ok_or(invalid(
            WHAT,
            "segment bytes",
            segment_bytes,
        ))?;
        Ok(Self {
            cluster: bytes_at(page, 8),
            node: u64_at(page, 24),
            store: bytes_at(page, 32),
            created_at: u64_at(page, 48),
            geometry,
            wrapped_key,
        })
    }
}

fn decode_key(page: &[u8]) -> Result<WrappedKey, LayoutError> {
    let is_whole = page.len() >= KEY_CRC_AT + 4
        && crc32c(&page[KEY_AT..KEY_CRC_AT]) == u32_at(page, KEY_CRC_AT);
    is_whole
        .then(|| bytes_at(page, KEY_AT))
        .ok_or(LayoutError::Checksum { what: WHAT })
}
