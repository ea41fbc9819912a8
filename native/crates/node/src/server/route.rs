//! The placement groups that this node owns in its newest cluster map.

use holdfast_wire::{BlockId, bitmap_get, group_of};

use crate::NodeError;

/// The placement groups that this node owns, and the epoch of the map that assigns them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Route {
    epoch: u64,
    group_count: u32,
    /// One bitmap of groups per owner position, concatenated, starting with the first owner's.
    owned: Vec<u8>,
    /// The number of groups of which this node is the first owner.
    first_owned: u32,
}

impl Route {
    /// Creates a route from concatenated bitmaps. Bit g of bitmap p is set if this node is the
    /// owner at position p of group g.
    pub(crate) fn new(epoch: u64, group_count: u32, owned: &[u8]) -> Result<Self, NodeError> {
        let bytes = bitmap_bytes(group_count);
        if bytes == 0 || owned.is_empty() || !owned.len().is_multiple_of(bytes) {
            check_bitmap(group_count, owned)?;
        }
        Ok(Self {
            epoch,
            group_count,
            owned: owned.to_vec(),
            first_owned: owned[..bytes].iter().map(|byte| byte.count_ones()).sum(),
        })
    }

    /// The map's epoch; 0 before the first one, when nothing is owned.
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the number of groups divided by the number of which this node is the first owner.
    pub(crate) fn scale(&self) -> f64 {
        f64::from(self.group_count) / f64::from(self.first_owned.max(1))
    }

    /// Returns whether this node is among the first `copies` owners of a block's group. Later
    /// owners must not hold the block, because they receive neither its reads nor its deletes.
    pub(crate) fn owns(&self, id: &BlockId, copies: u8) -> bool {
        if self.group_count == 0 {
            return false;
        }
        let group = group_of(id, self.group_count) as usize;
        let mut places = self
            .owned
            .chunks_exact(bitmap_bytes(self.group_count))
            .take(usize::from(copies));
        places.any(|owned| bitmap_get(owned, group))
    }
}

fn bitmap_bytes(group_count: u32) -> usize {
    group_count.div_ceil(8) as usize
}

/// Checks that a bitmap of groups has the right length for `group_count`.
pub(crate) fn check_bitmap(group_count: u32, bitmap: &[u8]) -> Result<(), NodeError> {
    let expected = bitmap_bytes(group_count);
    if bitmap.len() == expected {
        return Ok(());
    }
    Err(NodeError::Bitmap {
        group_count,
        expected,
        found: bitmap.len(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_place_owns_only_what_has_as_many_copies() {
        // Ten groups, so that each bitmap has two bytes; all in the second place.
        let route = Route::new(3, 10, &[0, 0, 0xff, 0x03, 0, 0]).expect("bitmaps");
        let owned: Vec<_> = (0..4).map(|copies| route.owns(&[7; 16], copies)).collect();
        assert_eq!(owned, [false, false, true, true]);
        assert!(!Route::default().owns(&[7; 16], u8::MAX));
    }

    #[test]
    fn bitmaps_of_another_length_are_refused() {
        for bytes in [0, 1, 3, 5] {
            assert!(Route::new(1, 10, &vec![0; bytes]).is_err(), "{bytes} bytes");
        }
    }
}
