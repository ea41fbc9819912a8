//! A client's registered memory regions, and the mapping of blocks to ranges in them.

use std::collections::HashMap;

use holdfast_wire::limits::REGIONS_PER_CONNECTION_MAX;
use holdfast_wire::{Piece, RdmaRegion};

use crate::shm::regions::OfferError;

/// The caller's memory regions that this node's NIC may access, by region number.
#[derive(Default)]
pub(crate) struct RdmaRegions {
    regions: HashMap<u32, RdmaRegion>,
}

/// A contiguous range of a block, and its address in the caller's memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Run {
    /// The offset of the range in the block.
    pub(crate) at: usize,
    pub(crate) bytes: u32,
    pub(crate) address: u64,
    pub(crate) key: u32,
}

impl Run {
    fn continues_at(&self, key: u32, address: u64) -> bool {
        self.key == key && self.address.wrapping_add(u64::from(self.bytes)) == address
    }
}

/// Returns how many leading runs form one contiguous range of at most `bytes_max` bytes in the
/// caller's memory. The first run always counts.
pub(super) fn touching(mut runs: impl Iterator<Item = Run>, bytes_max: u32) -> usize {
    let Some(mut range) = runs.next() else {
        return 0;
    };
    let further = runs.take_while(|run| {
        let touches = range.continues_at(run.key, run.address);
        range.bytes = range.bytes.saturating_add(run.bytes);
        touches && range.bytes <= bytes_max
    });
    1 + further.count()
}

impl RdmaRegions {
    pub(crate) fn offer(&mut self, region: RdmaRegion) -> Result<(), OfferError> {
        if self.regions.contains_key(&region.region) {
            return Err(OfferError::Known(region.region));
        }
        if self.regions.len() >= REGIONS_PER_CONNECTION_MAX {
            return Err(OfferError::TooMany);
        }
        self.regions.insert(region.region, region);
        Ok(())
    }

    pub(crate) fn withdraw(&mut self, region: u32) -> bool {
        self.regions.remove(&region).is_some()
    }

    /// Whether the pieces of a block lie in offered regions and add up to its size.
    pub(crate) fn cover(&self, pieces: &[Piece], block_bytes: usize) -> bool {
        let bytes: u64 = pieces.iter().map(|piece| u64::from(piece.bytes)).sum();
        let lies_inside = |piece: &Piece| {
            self.regions.get(&piece.region).is_some_and(|region| {
                piece
                    .offset
                    .checked_add(u64::from(piece.bytes))
                    .is_some_and(|end| end <= region.bytes)
            })
        };
        bytes == block_bytes as u64 && pieces.iter().all(lies_inside)
    }

    /// Appends the runs of a block whose pieces have passed [`Self::cover`]. Adjacent pieces are
    /// merged, and no run exceeds `run_bytes_max`.
    pub(crate) fn runs(&self, pieces: &[Piece], run_bytes_max: u32, runs: &mut Vec<Run>) {
        let first = runs.len();
        let mut at = 0;
        for piece in pieces {
            let Some(region) = self.regions.get(&piece.region) else {
                continue; // Covered, so it is there.
            };
            let mut address = region.address.wrapping_add(piece.offset);
            let mut left = piece.bytes;
            while left > 0 {
                let last = runs[first..].last_mut().filter(|last| {
                    last.continues_at(region.key, address) && last.bytes < run_bytes_max
                });
                let bytes = match last {
                    Some(last) => {
                        let bytes = left.min(run_bytes_max - last.bytes);
                        last.bytes += bytes;
                        bytes
                    }
                    None => {
                        let bytes = left.min(run_bytes_max);
                        runs.push(Run {
                            at,
                            bytes,
                            address,
                            key: region.key,
                        });
                        bytes
                    }
                };
                at += bytes as usize;
                address = address.wrapping_add(u64::from(bytes));
                left -= bytes;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn piece(region: u32, offset: u64, bytes: u32) -> Piece {
        Piece {
            region,
            bytes,
            offset,
        }
    }

    fn regions() -> RdmaRegions {
        let mut regions = RdmaRegions::default();
        for (region, address) in [(1, 10_000), (2, 50_000)] {
            let offer = RdmaRegion {
                region,
                key: region * 7,
                bytes: 1000,
                address,
            };
            regions.offer(offer).expect("room for it");
        }
        regions
    }

    #[test]
    fn only_what_lies_inside_offered_regions_and_adds_up_is_covered() {
        let regions = regions();
        assert!(regions.cover(&[piece(1, 0, 600), piece(2, 600, 400)], 1000));
        assert!(!regions.cover(&[piece(1, 0, 600)], 1000));
        assert!(!regions.cover(&[piece(1, 401, 600)], 600));
        assert!(!regions.cover(&[piece(1, u64::MAX, 600)], 600));
        assert!(!regions.cover(&[piece(3, 0, 600)], 600));
    }

    #[test]
    fn runs_join_what_touches_and_end_where_the_card_does() {
        let regions = regions();
        let mut runs = Vec::new();
        let pieces = [piece(1, 0, 300), piece(1, 300, 300), piece(2, 0, 100)];
        regions.runs(&pieces, 500, &mut runs);
        let found: Vec<_> = runs
            .iter()
            .map(|run| (run.at, run.bytes, run.address))
            .collect();
        assert_eq!(
            found,
            [(0, 500, 10_000), (500, 100, 10_500), (600, 100, 50_000)]
        );
        assert_eq!(runs[2].key, 14);
        // The next block's first run is never joined with this one's last.
        regions.runs(&[piece(2, 100, 10)], 500, &mut runs);
        assert_eq!((runs.len(), runs[3].at), (4, 0));
    }

    #[test]
    fn one_work_ends_at_a_gap_another_key_or_its_size() {
        let count = |runs: &[(u32, u64)], bytes_max| {
            let run = |&(key, address)| Run {
                at: 0,
                bytes: 10,
                address,
                key,
            };
            touching(runs.iter().map(run), bytes_max)
        };
        let row = [(1, 0), (1, 10), (1, 20), (1, 31)];
        assert_eq!([5, 29, 30, 99].map(|most| count(&row, most)), [1, 2, 3, 3]);
        assert_eq!(count(&[(1, 0), (2, 10)], 99), 1);
        assert_eq!(count(&[(1, 0), (1, 0)], 99), 1);
        assert_eq!(count(&[], 99), 0);
    }

    #[test]
    fn a_region_is_offered_once_and_gone_after_its_withdrawal() {
        let mut regions = regions();
        let again = RdmaRegion {
            region: 1,
            key: 0,
            bytes: 1,
            address: 0,
        };
        assert!(matches!(regions.offer(again), Err(OfferError::Known(1))));
        assert!(regions.withdraw(1) && !regions.withdraw(1));
        assert!(!regions.cover(&[piece(1, 0, 1)], 1));
    }
}
