//! Merges the responses of several nodes into the status of one key of a cache space.
//!
//! **Reads** (get, exists, stat, pin): any hit makes the key a hit. Otherwise the most severe
//! status wins, in this order: cancelled, full, timed out, unreachable, not owner, busy, refused,
//! corrupt, miss. But once a node has reported a miss, unreachable nodes do not count: a large
//! cluster always has one, and callers take *unreachable* for an outage.
//!
//! **Puts** go to every owner, or to the stand-in of a block's only owner. A replica is *lost* if
//! it could not be tried: the node is down, no longer owns the group, or the deadline passed before
//! anything was sent. The others were *tried*.
//!
//! | tried replicas | result |
//! |---|---|
//! | none | most severe of: cancelled, timed out, unreachable, not owner |
//! | all stored or present, at least one stored | stored, even if replicas were lost |
//! | all present | present |
//! | any other | most severe of: full, unknown, corrupt, busy, refused |
//!
//! *Stored* and *present* thus guarantee the block on every replica that was tried. *Busy* and
//! *refused* may leave it on some replicas, and *unknown* guarantees nothing.
//!
//! **Deletes** go to all current and previous owners. A node that was not reached may still hold
//! the block, so failures outrank success: cancelled, timed out, unreachable, busy, refused, hit,
//! miss. A response of *not owner* says nothing about the block, and ranks last.

use holdfast_wire::KeyStatus;

/// The set of statuses that nodes gave for one key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Seen(u16);

impl Seen {
    pub(crate) fn add(&mut self, status: KeyStatus) {
        self.0 |= 1 << status as u8;
    }

    fn has(self, status: KeyStatus) -> bool {
        self.0 & (1 << status as u8) != 0
    }

    /// Keeps only the statuses that stay true across a retry: a replica was stored or deleted.
    pub(crate) fn done(self) -> Self {
        Self(self.0 & (1 << KeyStatus::Stored as u8 | 1 << KeyStatus::Hit as u8))
    }

    /// Whether no node has reported anything other than a miss.
    pub(crate) fn only_misses(self) -> bool {
        self.0 & !(1 << KeyStatus::Miss as u8) == 0
    }

    fn most_severe(self, order: &[KeyStatus], otherwise: KeyStatus) -> KeyStatus {
        order
            .iter()
            .copied()
            .find(|status| self.has(*status))
            .unwrap_or(otherwise)
    }

    /// Returns the merged status for a get, exists, stat or pin.
    pub(crate) fn read(self) -> KeyStatus {
        use KeyStatus::{
            Busy, Cancelled, Corrupt, Full, Hit, Miss, NotOwner, Refused, TimedOut, Unreachable,
        };
        let order = [
            Hit,
            Cancelled,
            Full,
            TimedOut,
            Unreachable,
            NotOwner,
            Busy,
            Refused,
            Corrupt,
            Miss,
        ];
        self.most_severe(&order, Unreachable)
    }

    /// As `read`, for a cache block.
    pub(crate) fn cache_read(self) -> KeyStatus {
        match self.has(KeyStatus::Miss) {
            true => Self(self.0 & !(1 << KeyStatus::Unreachable as u8)).read(),
            false => self.read(),
        }
    }

    /// Whether no node has declined a put: those that lack the block could not be reached.
    pub(crate) fn has_no_refusal(self) -> bool {
        use KeyStatus::{Busy, Corrupt, Full, NotOwner, Refused};
        ![Busy, Corrupt, Full, NotOwner, Refused]
            .into_iter()
            .any(|it| self.has(it))
    }

    pub(crate) fn put(self) -> KeyStatus {
        use KeyStatus::{
            Busy, Cancelled, Corrupt, Full, NotOwner, Present, Refused, Stored, TimedOut, Unknown,
            Unreachable,
        };
        let order = [
            Full,
            Unknown,
            Corrupt,
            Busy,
            Refused,
            Stored,
            Present,
            Cancelled,
            TimedOut,
            Unreachable,
            NotOwner,
        ];
        self.most_severe(&order, Unreachable)
    }

    pub(crate) fn delete(self) -> KeyStatus {
        use KeyStatus::{Busy, Cancelled, Hit, Miss, NotOwner, Refused, TimedOut, Unreachable};
        let order = [
            Cancelled,
            TimedOut,
            Unreachable,
            Busy,
            Refused,
            Hit,
            Miss,
            NotOwner,
        ];
        self.most_severe(&order, Unreachable)
    }

    /// Whether a put succeeded on some replicas but could not be tried on others.
    pub(crate) fn degraded(self) -> bool {
        use KeyStatus::{NotOwner, Present, Stored, TimedOut, Unreachable};
        (self.has(Stored) || self.has(Present))
            && (self.has(Unreachable) || self.has(NotOwner) || self.has(TimedOut))
    }
}

#[cfg(test)]
mod tests {
    use KeyStatus::{
        Busy, Cancelled, Corrupt, Hit, Miss, NotOwner, Present, Refused, Stored, TimedOut, Unknown,
        Unreachable,
    };

    use super::*;

    fn seen(statuses: &[KeyStatus]) -> Seen {
        let mut seen = Seen::default();
        for status in statuses {
            seen.add(*status);
        }
        seen
    }

    #[test]
    fn put_table() {
        let table: &[(&[KeyStatus], KeyStatus)] = &[
            (&[Stored, Stored], Stored),
            (&[Stored, Present], Stored),
            (&[Present, Present], Present),
            (&[Stored, Unreachable], Stored),
            (&[Present, Unreachable], Present),
            (&[Stored, NotOwner], Stored),
            (&[Stored, TimedOut], Stored),
            (&[Stored, Busy], Busy),
            (&[Stored, Refused], Refused),
            (&[Busy, Refused], Busy),
            (&[Stored, Unknown], Unknown),
            (&[Unknown, Unreachable], Unknown),
            (&[Stored, Corrupt], Corrupt),
            (&[Busy, Unreachable], Busy),
            (&[Unreachable, NotOwner], Unreachable),
            (&[NotOwner, NotOwner], NotOwner),
            (&[TimedOut, Unreachable], TimedOut),
            (&[Cancelled, TimedOut], Cancelled),
            (&[], Unreachable),
        ];
        for (statuses, expected) in table {
            assert_eq!(seen(statuses).put(), *expected, "{statuses:?}");
        }
    }

    #[test]
    fn read_table() {
        let table: &[(&[KeyStatus], KeyStatus)] = &[
            (&[Miss, Hit], Hit),
            (&[Unreachable, Hit], Hit),
            (&[Miss, Miss], Miss),
            (&[Miss, Unreachable], Unreachable),
            (&[Unreachable, TimedOut], TimedOut),
            (&[Corrupt, Miss], Corrupt),
            (&[NotOwner, Miss], NotOwner),
            (&[], Unreachable),
        ];
        for (statuses, expected) in table {
            assert_eq!(seen(statuses).read(), *expected, "{statuses:?}");
        }
    }

    #[test]
    fn delete_table() {
        let table: &[(&[KeyStatus], KeyStatus)] = &[
            (&[Hit, Miss], Hit),
            (&[Miss, Miss], Miss),
            (&[Hit, Unreachable], Unreachable),
            (&[Hit, TimedOut], TimedOut),
            (&[Hit, NotOwner], Hit),
            (&[NotOwner], NotOwner),
        ];
        for (statuses, expected) in table {
            assert_eq!(seen(statuses).delete(), *expected, "{statuses:?}");
        }
    }

    #[test]
    fn what_was_done_outlasts_another_try() {
        assert_eq!(seen(&[Stored, NotOwner]).done(), seen(&[Stored]));
        assert_eq!(seen(&[Hit, NotOwner, Miss]).done(), seen(&[Hit]));
        assert_eq!(seen(&[Present, Unreachable]).done(), seen(&[]));
    }

    #[test]
    fn a_lost_copy_is_noticed() {
        assert!(seen(&[Stored, Unreachable]).degraded());
        assert!(!seen(&[Stored, Present]).degraded());
        assert!(!seen(&[Unreachable]).degraded());
    }
}
