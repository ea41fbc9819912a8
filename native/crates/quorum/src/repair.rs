//! Decides what an owner must do to bring its record of a key up to date. The same decision covers
//! rebuilding after a loss, catching up after downtime, and taking over from a previous owner.

use holdfast_wire::{Content, Record, Stamp};

use crate::poll::distinct;
use crate::{KeyState, Poll};

/// A copy or chunk that an owner has to get from other holders.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetch {
    /// The stamp to store it with.
    pub stamp: Stamp,
    /// The digest to store it with.
    pub digest: u32,
    /// Indices of the holders to read from, with what each stores.
    pub sources: Vec<(usize, Content)>,
    /// Whether one source is copied as it is. Otherwise a missing shard is computed.
    pub is_copy: bool,
    /// How many more copies or chunks can be lost before the block becomes unrecoverable.
    pub spare: usize,
}

/// What an owner must do to bring its record of a key up to date.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Repair {
    /// The owner's record is up to date.
    Nothing,
    /// Replace the record with this one. No payload is needed.
    Change(Record),
    /// Store a copy or chunk in place of whatever it has.
    Fetch(Fetch),
    /// Wait for the holders that have not replied. They may have the missing copies or chunks.
    Wait,
    /// The owner stores a chunk of a block that cannot be read unless a put completes it.
    Incomplete,
}

impl Poll<'_> {
    /// What the owner with index `own`, which must have answered, has to do.
    #[must_use]
    pub fn plan_repair(&self, own: usize) -> Repair {
        let record = self.holders[own].reply.map(|reply| reply.record);
        let (record, newest) = (record.unwrap_or_default(), self.newest());
        let is_older = record.rank() < newest.rank();
        let has = |block| self.having(block).any(|(at, _)| at == own);
        let needs_proof = record.content.is_some() || self.holders[own].is_entering;
        match self.state() {
            KeyState::Absent if is_older => Repair::Change(newest),
            KeyState::Absent => Repair::Nothing,
            KeyState::Undecided => Repair::Wait,
            KeyState::Incomplete(block) if has(block) => Repair::Incomplete,
            // The incomplete block's stamp supersedes older blocks. Record that as a tombstone, in
            // case the nodes with its chunks are lost.
            KeyState::Incomplete(_) if needs_proof && record.stamp < newest.stamp => {
                Repair::Change(Record::tombstone(newest.stamp))
            }
            KeyState::Incomplete(_) => Repair::Nothing,
            // This owner has a different copy with the same stamp. The most frequent copy wins, so
            // wait until all holders have replied.
            KeyState::Readable(block) if !has(block) && !is_older && self.unheard() > 0 => {
                Repair::Wait
            }
            KeyState::Readable(block) if !has(block) || self.is_duplicate(own, block) => {
                Repair::Fetch(self.plan_fetch(own, newest.stamp, block))
            }
            KeyState::Readable(_) if is_older => Repair::Change(Record {
                stamp: newest.stamp,
                ..record
            }),
            KeyState::Readable(_) => Repair::Nothing,
        }
    }

    /// For a node that has `record` but is not a holder: returns the newer tombstone that should
    /// replace its block, if the block was deleted.
    #[must_use]
    pub fn delete_that_supersedes(&self, record: Record) -> Option<Record> {
        let newest = self.newest();
        let is_deleted = matches!(self.state(), KeyState::Absent) && record.rank() < newest.rank();
        (record.content.is_some() && is_deleted).then_some(newest)
    }

    /// The nodes of the later owners that store the same shard as `own`, and must replace it.
    pub fn duplicators(&self, own: usize) -> impl Iterator<Item = usize> {
        let shard = self.holders[own].content().filter(|_| self.rules.data > 0);
        let is_current = move || {
            matches!(self.state(), KeyState::Readable(block)
                if self.having(block).any(|(at, _)| at == own))
        };
        let later = self.holders[own + 1..].iter();
        let same = later.filter(move |it| shard.is_some() && it.content() == shard);
        // A survey calls this for every key, so the state is computed only for a match.
        same.filter(move |it| it.place.is_some() && is_current())
            .map(|it| it.node)
    }

    /// Whether an earlier holder stores the same shard. Owners come before previous owners.
    fn is_duplicate(&self, holder: usize, block: Content) -> bool {
        let own = self.holders[holder].content();
        let mut having = self.having(block);
        self.rules.data > 0 && having.any(|(at, content)| at < holder && Some(content) == own)
    }

    fn plan_fetch(&self, own: usize, stamp: Stamp, block: Content) -> Fetch {
        let has_own_shard = |at: &usize| {
            self.having(block).any(|(other, _)| other == *at) && !self.is_duplicate(*at, block)
        };
        let sources: Vec<_> = self
            .having(block)
            .filter(|(at, _)| has_own_shard(at))
            .collect();
        let parts = match self.rules.data {
            0 => sources.len(),
            _ => distinct(sources.iter().map(|(_, content)| content.crc)),
        };
        // The n-th owner without a shard of its own inherits the n-th shard that no owner has.
        let lacks = |at: &usize| self.holders[*at].reply.is_some() && !has_own_shard(at);
        let turn = (0..own).filter(lacks).count();
        let left = sources
            .iter()
            .filter(|(at, _)| self.holders[*at].place.is_none());
        let inherited = left.copied().nth(turn).filter(|_| self.rules.data > 0);
        Fetch {
            stamp,
            digest: block.digest,
            is_copy: self.rules.data == 0 || inherited.is_some(),
            spare: parts - self.rules.needed(),
            sources: inherited.map_or(sources, |source| vec![source]),
        }
    }
}
