use holdfast_quorum::Rules;
use holdfast_wire::KeyStatus;

use super::key::{DurableKey, Phase};
use crate::Keys;
use crate::numbered::Numbered;

/// The extra state that a running operation has on a durable space.
pub(crate) struct DurableCall {
    pub(super) rules: Rules,
    pub(super) keys: Vec<DurableKey>,
    /// For a put, the content hash of each block.
    pub(super) digests: Vec<u32>,
    /// For a put, how many more blocks each node can store, and the status with which it refuses
    /// further ones. A block is not sent at all if too few of its owners have room.
    pub(super) rooms: Numbered<u64, (u32, KeyStatus)>,
}

impl DurableCall {
    pub(crate) fn new(rules: Rules, named: Keys<'_>, digests: Vec<u32>) -> Box<Self> {
        let mut keys: Vec<_> = (0..named.len()).map(|_| DurableKey::default()).collect();
        for (at, key) in keys.iter_mut().enumerate() {
            key.is_garbage = matches!(named, Keys::Garbage(_));
            if let Keys::Seen(_, stamps) = named {
                key.seen_stamp = Some(stamps.get(at).copied().unwrap_or_default());
            }
        }
        Box::new(Self {
            rules,
            keys,
            digests,
            rooms: Numbered::default(),
        })
    }

    /// Whether the key has been passed to the ordinary read path.
    pub(crate) fn is_reading(&self, key: u32) -> bool {
        self.keys[key as usize].phase == Phase::Reading
    }

    /// Like [`crate::ClusterMap::candidate`], but over the holders of the key's newest block.
    pub(crate) fn source(&self, key: u32, ordinal: usize) -> Option<Option<u64>> {
        let asked = self.keys[key as usize].asked.get(ordinal)?;
        Some(asked.is_source.then_some(asked.node))
    }
}
