//! The keys of a call, and their conversion to block ids.

use holdfast_wire::{BlockId, SpaceKey, Stamp, WriteKey};

use crate::ClientError;

/// Opaque keys of a call.
#[derive(Clone, Copy)]
pub enum Keys<'a> {
    /// Keys of equal length, concatenated.
    Packed {
        /// The bytes of all keys.
        bytes: &'a [u8],
        /// The length of one key, at least 1.
        key_bytes: usize,
    },
    /// Keys of any length.
    List(&'a [&'a [u8]]),
    /// For a delete in a durable space: blocks that nobody reads or puts any more. The delete needs
    /// no quorum. It succeeds once all owners that are up, and at least one, acknowledge it.
    Garbage(&'a [BlockId]),
    /// For a delete in a durable space: blocks, each with the stamp that the caller last saw. A
    /// block's delete is refused if the block now has a newer stamp.
    Seen(&'a [BlockId], &'a [Stamp]),
}

impl Keys<'_> {
    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::Packed { bytes, key_bytes } => bytes.len() / key_bytes.max(&1),
            Self::List(keys) => keys.len(),
            Self::Garbage(ids) | Self::Seen(ids, _) => ids.len(),
        }
    }

    /// Whether there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The block ids, in order.
    #[must_use]
    pub fn ids(&self, space: &SpaceKey) -> Vec<BlockId> {
        match self {
            Self::Packed { bytes, key_bytes } => space.block_ids(bytes, (*key_bytes).max(1)),
            Self::List(keys) => keys.iter().map(|key| space.block_id(key)).collect(),
            Self::Garbage(ids) | Self::Seen(ids, _) => ids.to_vec(),
        }
    }

    /// Parses the keys as write keys, which fails if one has the wrong length.
    pub(crate) fn write_keys(&self) -> Result<Vec<WriteKey>, ClientError> {
        let parse = |key: &[u8]| {
            WriteKey::try_from(key).map_err(|_| ClientError::WriteKey { found: key.len() })
        };
        match self {
            Self::Packed { bytes, key_bytes } => {
                bytes.chunks_exact((*key_bytes).max(1)).map(parse).collect()
            }
            Self::List(keys) => keys.iter().copied().map(parse).collect(),
            Self::Garbage(_) | Self::Seen(..) => Err(ClientError::WriteKey { found: 0 }),
        }
    }
}
