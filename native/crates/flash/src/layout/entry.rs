use holdfast_cipher::TRAILER_BYTES;
use holdfast_wire::Stamp;

use super::fields::{bytes_at, check_length, invalid, put, u32_at};
use super::{Geometry, LayoutError, pages_of};

/// Size of an entry, bytes.
pub const ENTRY_BYTES: usize = 64;

/// The entry is a tombstone. It has no payload and deletes the block.
pub const FLAG_TOMBSTONE: u8 = 1;
/// The block was appended as a durable one.
pub const FLAG_DURABLE: u8 = 2;
/// The record was copied forward from a flash segment that was about to be reused.
pub const FLAG_REINSERTED: u8 = 4;

/// The block had the largest position of those it was appended with.
pub const FLAG_DEEPEST: u8 = 8;

/// Set only together with [`FLAG_TOMBSTONE`]. The entry then deletes nothing. It gives the stored
/// block a newer stamp, if that block has the same checksum as the entry.
pub const FLAG_RESTAMP: u8 = 16;

/// The payload is encrypted, and its trailer follows it.
pub const FLAG_ENCRYPTED: u8 = 32;

const FLAGS_KNOWN: u8 =
    FLAG_TOMBSTONE | FLAG_DURABLE | FLAG_REINSERTED | FLAG_DEEPEST | FLAG_RESTAMP | FLAG_ENCRYPTED;
const WHAT: &str = "entry";

/// The on-disk description of one record: a block, a tombstone or a restamp.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Entry {
    /// The block's id.
    pub id: [u8; 16],
    /// The number of the block's tenant.
    pub tenant: u32,
    /// The number of the block's space.
    pub space: u32,
    /// Size of the payload, bytes; 0 in a tombstone.
    pub payload_bytes: u32,
    /// CRC-32C of the payload.
    pub crc: u32,
    /// The id of the put that wrote the block.
    pub write_id: u32,
    /// The block's place in its prefix.
    pub position: u32,
    /// The payload's first page, counted from the start of the flash segment.
    pub page: u32,
    /// When the block was first appended, Unix seconds.
    pub birth_s: u32,
    /// The space's time to live when the block was written, in seconds, or 0 for none.
    pub ttl_s: u32,
    /// The space's priority when the block was written.
    pub priority: u8,
    /// A combination of [`FLAG_TOMBSTONE`], [`FLAG_DURABLE`], [`FLAG_REINSERTED`],
    /// [`FLAG_DEEPEST`], [`FLAG_RESTAMP`] and [`FLAG_ENCRYPTED`].
    pub flags: u8,
    /// The stamp of a record of a durable space; otherwise zero.
    pub stamp: Stamp,
}

impl Entry {
    /// Returns whether the entry has no payload. Unless it is a restamp, it deletes the block.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        self.flags & FLAG_TOMBSTONE != 0
    }

    /// Returns whether the entry only gives a stored block a newer stamp.
    #[must_use]
    pub fn is_restamp(&self) -> bool {
        self.flags & FLAG_RESTAMP != 0
    }

    /// Returns the number of pages that the payload occupies, including any encryption trailer.
    #[must_use]
    pub fn payload_pages(&self) -> u32 {
        let has_trailer = self.flags & FLAG_ENCRYPTED != 0 && !self.is_tombstone();
        pages_of(u64::from(self.payload_bytes) + u64::from(has_trailer) * TRAILER_BYTES as u64)
    }

    /// Encodes the entry into the first [`ENTRY_BYTES`] of `bytes`, which must be zeroed.
    ///
    /// # Panics
    /// Panics if `bytes` is too short.
    pub fn encode(&self, bytes: &mut [u8]) {
        put(bytes, 0, &self.id);
        put(bytes, 16, &self.tenant.to_le_bytes());
        put(bytes, 20, &self.space.to_le_bytes());
        put(bytes, 24, &self.payload_bytes.to_le_bytes());
        put(bytes, 28, &self.crc.to_le_bytes());
        put(bytes, 32, &self.write_id.to_le_bytes());
        put(bytes, 36, &self.position.to_le_bytes());
        put(bytes, 40, &self.page.to_le_bytes());
        put(bytes, 44, &self.birth_s.to_le_bytes());
        put(bytes, 48, &self.ttl_s.to_le_bytes());
        bytes[52] = self.priority;
        bytes[53] = self.flags;
        put(bytes, 54, &self.stamp.to_bytes());
    }

    /// Reads an entry of a segment of this geometry.
    ///
    /// # Errors
    /// Too few bytes, or a payload that lies outside of the segment.
    pub fn decode(bytes: &[u8], geometry: &Geometry) -> Result<Self, LayoutError> {
        check_length(bytes, WHAT, ENTRY_BYTES)?;
        let entry = Self {
            id: bytes_at(bytes, 0),
            tenant: u32_at(bytes, 16),
            space: u32_at(bytes, 20),
            payload_bytes: u32_at(bytes, 24),
            crc: u32_at(bytes, 28),
            write_id: u32_at(bytes, 32),
            position: u32_at(bytes, 36),
            page: u32_at(bytes, 40),
            birth_s: u32_at(bytes, 44),
            ttl_s: u32_at(bytes, 48),
            priority: bytes[52],
            flags: bytes[53],
            stamp: Stamp::from_bytes(bytes_at(bytes, 54)),
        };
        entry.check(geometry)?;
        Ok(entry)
    }

    fn check(&self, geometry: &Geometry) -> Result<(), LayoutError> {
        let wrong = |field, value: u32| Err(invalid(WHAT, field, value.into()));
        if self.flags & !FLAGS_KNOWN != 0 {
            return wrong("flags", self.flags.into());
        }
        if self.is_tombstone() != (self.payload_bytes == 0) {
            return wrong("payload bytes", self.payload_bytes);
        }
        let end = u64::from(self.page) + u64::from(self.payload_pages());
        if self.page == 0 || end > u64::from(geometry.segment_pages()) {
            return wrong("page", self.page);
        }
        Ok(())
    }
}
