use holdfast_wire::{Content, Record, SyncState};

use crate::{Holder, Reply, Rules};

/// What the holders of one key have answered so far.
#[derive(Debug, Clone, Copy)]
pub struct Poll<'a> {
    /// The rules of the key's space.
    pub rules: Rules,
    /// The key's holders, in the order that [`crate::holders`] returns.
    pub holders: &'a [Holder],
}

/// The state of a key, according to the newest record among the replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyState {
    /// The key was never written, or was deleted.
    Absent,
    /// The holders that replied have enough copies or chunks to read this block.
    Readable(Content),
    /// The holders that replied have too few chunks, but the others may have the rest.
    Undecided,
    /// Too few chunks of this block exist anywhere: a put was interrupted.
    Incomplete(Content),
}

impl Poll<'_> {
    fn replies(&self) -> impl Iterator<Item = Reply> {
        self.holders.iter().filter_map(|holder| holder.reply)
    }

    /// Returns the number of holders that have not replied.
    #[must_use]
    pub fn unheard(&self) -> usize {
        self.holders.len() - self.replies().count()
    }

    /// Whether the answers reflect every acknowledged write of the key.
    #[must_use]
    pub fn is_conclusive(&self) -> bool {
        let is_recovering = |reply: &Reply| reply.trust.sync == SyncState::Recovering;
        let unknown = self.unheard() + self.replies().filter(is_recovering).count();
        self.unheard() == 0
            || unknown < self.rules.write_quorum.min(self.holders.len())
            || (self.rules.has_disjoint_quorums() && self.has_witness())
    }

    /// Returns whether a witness replied: an owner that cannot have missed a delete or overwrite.
    #[must_use]
    pub fn has_witness(&self) -> bool {
        let is_witness = |holder: &Holder| {
            let trust = holder.reply.map(|reply| reply.trust);
            let is_current = trust.is_some_and(|it| it.sync == SyncState::Current && it.has_lease);
            is_current && holder.place.is_some() && !holder.is_entering
        };
        self.rules.uses_witnesses() && self.holders.iter().any(is_witness)
    }

    /// Returns whether the replies prove that the group has not moved elsewhere. This protects a
    /// reader that shares an old cluster map with a few nodes on the wrong side of a partition.
    #[must_use]
    pub fn is_recent(&self) -> bool {
        2 * self.replies().count() > self.holders.len()
            || self.replies().any(|reply| reply.trust.has_lease)
    }

    /// Returns whether a writer may proceed with the promises of the holders that replied. While
    /// the group moves, the former owners that are up and did not reply must not be a majority.
    /// They could otherwise give a stale answer to a reader with the older cluster map.
    #[must_use]
    pub fn may_write(&self) -> bool {
        let may_lag = |it: &&Holder| it.reply.is_none() && it.is_up && !it.is_entering;
        let is_moving = self.holders.iter().any(|holder| holder.is_entering);
        let lagging = self.holders.iter().filter(may_lag).count();
        self.is_conclusive() && !(is_moving && 2 * lagging > self.rules.owners)
    }

    /// Returns whether the group may finish moving without the holders that did not reply. Those
    /// holders must be down, so that their node leases have expired, and must not be a majority.
    /// Otherwise their replies could satisfy [`Poll::is_recent`] for a reader with an old map.
    #[must_use]
    pub fn may_move_on(&self) -> bool {
        let is_awaited = |holder: &Holder| holder.reply.is_none() && holder.is_up;
        self.is_conclusive()
            && !self.holders.iter().any(is_awaited)
            && 2 * self.unheard() <= self.rules.owners
    }

    /// Returns the newest record. If different copies have the same stamp, which only writers
    /// without stamps can cause, the most frequent one wins.
    #[must_use]
    pub fn newest(&self) -> Record {
        let records = || self.replies().map(|reply| reply.record);
        let rank = records().map(|record| record.rank()).max();
        let copies = |record: &Record| record.content.map_or(0, |it| self.having(it).count());
        let newest = records().filter(|record| Some(record.rank()) == rank);
        newest
            .max_by_key(|record| (copies(record), record.content))
            .unwrap_or_default()
    }

    /// The holders that store a part of this block, whatever their stamps, with their indices.
    pub fn having(&self, block: Content) -> impl Iterator<Item = (usize, Content)> {
        let contents = self.holders.iter().enumerate();
        let contents = contents.filter_map(|(at, holder)| Some((at, holder.content()?)));
        contents.filter(move |(_, content)| self.rules.is_same_block(block, *content))
    }

    /// The copies, or the distinct shards, of this block on the holders that answered.
    #[must_use]
    pub fn parts(&self, block: Content) -> usize {
        match self.rules.data {
            0 => self.having(block).count(),
            _ => distinct(self.having(block).map(|(_, it)| it.crc)),
        }
    }

    /// Counts the holders that may store a part of this block without having reported it.
    pub(crate) fn may_have(&self, block: Content) -> usize {
        let is_unknown = |holder: &&Holder| match holder.reply {
            None => true,
            Some(reply) => {
                let has_it = (reply.record.content)
                    .is_some_and(|content| self.rules.is_same_block(block, content));
                // A recovering node may still get the part from a holder that has not replied. Once
                // all have replied, every part that it could get is already counted.
                reply.trust.sync == SyncState::Recovering && !has_it && self.unheard() > 0
            }
        };
        self.holders.iter().filter(is_unknown).count()
    }

    /// Returns the state of the key according to its newest record.
    #[must_use]
    pub fn state(&self) -> KeyState {
        let Some(block) = self.newest().content else {
            return KeyState::Absent;
        };
        self.state_of(block, distinct(self.having(block).map(|(_, it)| it.crc)))
    }

    pub(crate) fn state_of(&self, block: Content, shards: usize) -> KeyState {
        if shards >= self.rules.needed() {
            KeyState::Readable(block)
        } else if shards + self.may_have(block) >= self.rules.needed() {
            KeyState::Undecided
        } else {
            KeyState::Incomplete(block)
        }
    }

    /// The indices of the owners that answered with an older record than the newest one.
    pub fn outdated(&self) -> impl Iterator<Item = usize> {
        let rank = self.newest().rank();
        let is_older = move |reply: Reply| match rank {
            (_, true) => reply.record.rank() < rank,
            // The newest record is a tombstone. Nodes collect tombstones at different times, so
            // only an owner that still has a block is outdated.
            (_, false) => reply.record.content.is_some(),
        };
        let is_outdated = move |it: &Holder| it.place.is_some() && it.reply.is_some_and(is_older);
        (0..self.holders.len()).filter(move |at| is_outdated(&self.holders[*at]))
    }
}

/// Returns the number of distinct checksums.
pub fn distinct(checksums: impl Iterator<Item = u32>) -> usize {
    let mut checksums: Vec<u32> = checksums.collect();
    checksums.sort_unstable();
    checksums.dedup();
    checksums.len()
}
