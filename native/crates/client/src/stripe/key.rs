//! The progress of one striped key: each slot is free, awaits a response, or holds a chunk.
//!
//! Invariants:
//! - Only a slot that awaits a response is slow, and its chunk still counts if it arrives.
//! - A retry forgets who was asked, but not which chunks are held or were stored.

/// The state of one key's chunks, as bitmaps.
///
/// A *slot* is one of the k + m memory locations for the key's chunks. A *candidate* is a node to
/// ask, identified by its ordinal in the map's order: owners first, then previous owners.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct StripeKey {
    /// The candidates that have been asked or skipped.
    asked: u128,
    /// The slots whose response is outstanding.
    open: u64,
    /// The open slots whose node is slower than usual.
    slow: u64,
    /// For a read, the slots whose chunk has arrived. For a put, those whose node has the chunk.
    held: u64,
    /// For a put, the slots whose chunk this call has stored, in this or an earlier try.
    stored: u64,
}

impl StripeKey {
    pub(crate) fn is_asked(&self, ordinal: usize) -> bool {
        self.asked & (1 << ordinal) != 0
    }

    /// Skips a candidate, so that it is not asked.
    pub(crate) fn pass_over(&mut self, ordinal: usize) {
        self.asked |= 1 << ordinal;
    }

    /// Records that a candidate was asked for the chunk of a slot.
    pub(crate) fn ask(&mut self, ordinal: usize, slot: usize) {
        self.asked |= 1 << ordinal;
        self.open |= 1 << slot;
    }

    /// Whether a slot neither holds a chunk nor awaits one.
    pub(crate) fn is_free(&self, slot: usize) -> bool {
        (self.open | self.held) & (1 << slot) == 0
    }

    /// Records the response for a slot. `held` says whether the node has the chunk.
    pub(crate) fn answered(&mut self, slot: usize, held: bool) {
        self.open &= !(1 << slot);
        self.slow &= !(1 << slot);
        self.held |= u64::from(held) << slot;
    }

    /// Records that a put has stored the chunk of a slot.
    pub(crate) fn note_stored(&mut self, slot: usize) {
        self.stored |= 1 << slot;
    }

    /// Marks an open slot as slow, so that other nodes are asked as if it will never answer.
    pub(crate) fn mark_slow(&mut self, slot: usize) {
        self.slow |= self.open & (1 << slot);
    }

    /// Whether a slot awaits a response from a node that is not marked as slow.
    pub(crate) fn is_expected(&self, slot: usize) -> bool {
        self.open & !self.slow & (1 << slot) != 0
    }

    /// Returns the number of outstanding chunks whose nodes are not marked as slow.
    pub(crate) fn expected(&self) -> usize {
        (self.open & !self.slow).count_ones() as usize
    }

    /// Returns the number of chunks that have arrived or are outstanding, however slow.
    pub(crate) fn held_or_open(&self) -> usize {
        (self.held | self.open).count_ones() as usize
    }

    pub(crate) fn is_open(&self) -> bool {
        self.open != 0
    }

    pub(crate) fn held(&self) -> usize {
        self.held.count_ones() as usize
    }

    pub(crate) fn held_slots(&self) -> impl Iterator<Item = usize> + use<> {
        bits(self.held)
    }

    pub(crate) fn stored_slots(&self) -> impl Iterator<Item = usize> + use<> {
        bits(self.stored)
    }

    /// Stops waiting for all outstanding responses.
    pub(crate) fn close(&mut self) {
        (self.open, self.slow) = (0, 0);
    }

    /// Allows every candidate to be asked again, after a read has switched to a newer map.
    pub(crate) fn reset_candidates(&mut self) {
        self.asked = 0;
    }

    /// Resets the key for a retry, which asks only the owners that do not have their chunk yet.
    pub(crate) fn start_over(&mut self) {
        *self = Self {
            held: self.held,
            stored: self.stored,
            ..Self::default()
        };
    }
}

fn bits(mut mask: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let lowest = mask
            .checked_ilog2()
            .map(|_| mask.trailing_zeros() as usize)?;
        mask &= mask - 1;
        Some(lowest)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_slot_is_not_expected_and_still_counts_when_it_comes() {
        let mut key = StripeKey::default();
        for slot in [0, 3, 39] {
            key.ask(slot, slot);
        }
        assert_eq!((key.expected(), key.held()), (3, 0));
        key.mark_slow(3);
        key.mark_slow(5);
        assert_eq!(key.expected(), 2);
        key.answered(3, true);
        key.answered(0, false);
        assert_eq!((key.expected(), key.held()), (1, 1));
        assert_eq!(key.held_slots().collect::<Vec<_>>(), [3]);
        assert!(key.is_free(0) && !key.is_free(3) && !key.is_free(39));
        assert!(key.is_asked(0) && !key.is_asked(1));
        key.close();
        assert!(!key.is_open() && key.is_free(39));
    }

    #[test]
    fn a_put_that_starts_over_remembers_what_it_stored() {
        let mut key = StripeKey::default();
        key.ask(1, 1);
        key.answered(1, true);
        key.note_stored(1);
        key.ask(2, 2);
        key.start_over();
        assert!(key.is_free(2) && !key.is_free(1) && !key.is_asked(2));
        assert_eq!(key.stored_slots().collect::<Vec<_>>(), [1]);
    }
}
