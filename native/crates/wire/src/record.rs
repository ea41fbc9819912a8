//! The records that a node keeps for the keys of durable spaces, and the stamps that order them.

use std::time::SystemTime;

use crate::reader::Reader;
use crate::{BlockId, WireError};

/// The position of a put or delete among all writes of its key: a Paxos ballot.
///
/// Stamps are ordered by epoch, then by counter. A node accepts only stamps with the epoch of its
/// current map, so a new cluster map fences every write that began under an older one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    /// Epoch of the cluster map that the writer used.
    pub epoch: u32,
    /// The order within the epoch, at most [`Stamp::COUNTER_MAX`].
    pub counter: u64,
}

impl Stamp {
    /// The stamp of a key that nobody has written, and of blocks stored before there were stamps.
    pub const ZERO: Self = Self {
        epoch: 0,
        counter: 0,
    };
    /// The largest counter, which has 48 bits.
    pub const COUNTER_MAX: u64 = (1 << 48) - 1;
    /// Steps of the counter in one second of [`Stamp::now`].
    pub const COUNTS_PER_S: u64 = 1_000_000 / 16;
    /// Size of an encoded stamp.
    pub const BYTES: usize = 10;

    /// Returns a stamp for the current time in `epoch`. The counter advances every 16 microseconds,
    /// and does not overflow until the year 2112.
    #[must_use]
    pub fn now(epoch: u64) -> Self {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        Self {
            epoch: u32::try_from(epoch).unwrap_or(u32::MAX),
            counter: (now.as_micros() / 16) as u64 & Self::COUNTER_MAX,
        }
    }

    /// The lowest stamp above this one in the same epoch.
    #[must_use]
    pub fn next(self) -> Self {
        Self {
            epoch: self.epoch,
            counter: (self.counter + 1).min(Self::COUNTER_MAX),
        }
    }

    /// Returns the counter's low 32 bits, by which a write request refers to its promised stamp.
    #[must_use]
    pub fn tag(self) -> u32 {
        self.counter as u32
    }

    /// Epoch, then counter, both little endian.
    #[must_use]
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..4].copy_from_slice(&self.epoch.to_le_bytes());
        bytes[4..].copy_from_slice(&self.counter.to_le_bytes()[..6]);
        bytes
    }

    /// The inverse of [`Stamp::to_bytes`].
    #[must_use]
    pub fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        let (mut epoch, mut counter) = ([0; 4], [0; 8]);
        epoch.copy_from_slice(&bytes[..4]);
        counter[..6].copy_from_slice(&bytes[4..]);
        Self {
            epoch: u32::from_le_bytes(epoch),
            counter: u64::from_le_bytes(counter),
        }
    }
}

/// Identifies the copy or chunk that a node stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Content {
    /// Hash of the whole block, equal on all of its nodes; 0 if the writer computed none.
    pub digest: u32,
    /// CRC-32C of the copy or chunk. Chunks of one block with equal checksums are the same shard.
    pub crc: u32,
}

/// One node's state of one key: a block, a tombstone (a stamp without content), or nothing (the
/// default).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Record {
    /// The newest write of the key that the node has applied.
    pub stamp: Stamp,
    /// What the node stores, if anything.
    pub content: Option<Content>,
}

impl Record {
    /// Size of an encoded record.
    pub const BYTES: usize = Stamp::BYTES + 9;

    /// The record that a delete with this stamp leaves.
    #[must_use]
    pub fn tombstone(stamp: Stamp) -> Self {
        Self {
            stamp,
            content: None,
        }
    }

    /// Whether a delete left this record.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        self.content.is_none() && self.stamp != Stamp::ZERO
    }

    /// Returns a sort key under which newer records are greater. At equal stamps a block outranks a
    /// tombstone. A node can thus replace its block with a tombstone of the same stamp, without
    /// deleting that block on other nodes.
    #[must_use]
    pub fn rank(&self) -> (Stamp, bool) {
        (self.stamp, self.content.is_some())
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let content = self.content.unwrap_or(Content { digest: 0, crc: 0 });
        out.extend_from_slice(&self.stamp.to_bytes());
        out.push(u8::from(self.content.is_some()));
        out.extend_from_slice(&content.digest.to_le_bytes());
        out.extend_from_slice(&content.crc.to_le_bytes());
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        let stamp = Stamp::from_bytes(reader.array()?);
        let has_content = reader.u8()? != 0;
        let (digest, crc) = (reader.u32()?, reader.u32()?);
        Ok(Self {
            stamp,
            content: has_content.then_some(Content { digest, crc }),
        })
    }
}

/// Names a record. Keys are ordered so that each placement group is one range.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordKey {
    /// The first eight bytes of the block's id, which choose its group.
    head: u64,
    tail: [u8; 8],
    /// The block's space.
    pub space: u32,
}

impl RecordKey {
    /// Size of an encoded key.
    pub const BYTES: usize = 20;

    /// The key of a special tombstone, whose counter distinguishes a node's flash from an older
    /// image of it. No real space has this space number.
    pub const MARK: Self = Self {
        head: 0,
        tail: [0; 8],
        space: u32::MAX,
    };

    /// The key of a block.
    #[must_use]
    pub fn new(space: u32, id: &BlockId) -> Self {
        let (halves, _) = id.as_chunks::<8>();
        Self {
            head: u64::from_le_bytes(halves[0]),
            tail: halves[1],
            space,
        }
    }

    /// The lowest key of a group, which must be below `group_count`.
    #[must_use]
    pub fn first_of(group: u32, group_count: u32) -> Self {
        Self {
            head: (u128::from(group) << 64).div_ceil(group_count.into()) as u64,
            ..Self::default()
        }
    }

    /// The block's id.
    #[must_use]
    pub fn id(&self) -> BlockId {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&self.head.to_le_bytes());
        id[8..].copy_from_slice(&self.tail);
        id
    }

    /// The block's placement group.
    #[must_use]
    pub fn group(&self, group_count: u32) -> u32 {
        crate::group_of(&self.id(), group_count)
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.id());
        out.extend_from_slice(&self.space.to_le_bytes());
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        let id = reader.array()?;
        Ok(Self::new(reader.u32()?, &id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_key_of_a_group_is_the_boundary_of_that_group() {
        for group_count in [1, 3, 64, 1000] {
            for group in 0..group_count {
                let first = RecordKey::first_of(group, group_count);
                assert_eq!(first.group(group_count), group);
                let head = first.head.wrapping_sub(1);
                let before = RecordKey { head, ..first };
                let expected = (group + group_count - 1) % group_count;
                assert_eq!(before.group(group_count), expected);
            }
        }
    }
}
