//! Keeps an old image of a node's flash, such as a restored copy, from reviving deleted blocks.
//!
//! The flash stores a counter, its *mark*, which the daemon raises and reports to the cluster. A
//! flash whose mark is below the reported one is an old image. It may have deleted blocks whose
//! tombstones no longer exist anywhere, so the other nodes must confirm each of its blocks.

use std::time::Duration;

use holdfast_quorum::Poll;
use holdfast_tiers::RecordChange;
use holdfast_wire::{Record, RecordKey, Stamp};

use super::repair::apply;
use super::survey::Pass;
use crate::{Node, NodeError, SurveyRequest};

/// What [`Node::purge_old_image`] did.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Purged {
    /// Blocks that the cluster has deleted, and that are now gone here.
    pub dropped: u64,
    /// Blocks that are kept because no other node can confirm them, as with a single copy.
    pub unconfirmed: u64,
    /// Blocks that cannot be decided until an unresponsive node answers.
    pub undecided: u64,
}

impl Node {
    /// Returns the counter on flash that reveals an old disk image. It is 0 if it was never set,
    /// and `None` if there is no readable flash.
    #[must_use]
    pub fn flash_mark(&self) -> Option<u64> {
        let key = RecordKey::MARK;
        let records = self.shared.engine.records(key.space, &[key.id()]).ok()?;
        Some(records[0].stamp.counter)
    }

    /// Raises [`Node::flash_mark`] to `counter`. Returns whether it was raised and synced. Blocks
    /// the calling thread.
    pub fn raise_flash_mark(&self, counter: u64, deadline_ms: u32) -> bool {
        let record = |counter| Record::tombstone(Stamp { epoch: 0, counter });
        let Some(before) = self.flash_mark().filter(|before| *before < counter) else {
            return false;
        };
        let change = RecordChange {
            id: RecordKey::MARK.id(),
            from: record(before),
            to: record(counter),
        };
        let wait = Duration::from_millis(deadline_ms.into());
        (self.shared).change_synced(RecordKey::MARK.space, &[change], wait)[0]
    }

    /// Drops every durable block that the other holders prove to be deleted. The node must not
    /// serve reads meanwhile. Blocks the calling thread for a whole pass.
    ///
    /// # Errors
    /// The same as for [`Node::survey`].
    pub fn purge_old_image(&self, request: &SurveyRequest) -> Result<Purged, NodeError> {
        request.check()?;
        let (shared, mut purged) = (&*self.shared, Purged::default());
        let Some(own) = request.own_index(shared) else {
            return Ok(purged);
        };
        let mut pass = Pass::new(request, u64::MAX);
        while !pass.is_over() && !shared.is_stopping() {
            let listed = pass.next_records(shared, request, Some((own, shared)));
            let mut changes = Vec::new();
            for row in listed.chunk_by(|one, other| one.1.key == other.1.key) {
                let mine = row.iter().find(|(node, _)| *node == own);
                let Some((_, mine)) = mine.filter(|(_, it)| it.record.content.is_some()) else {
                    continue;
                };
                let Some(space) = request.spaces.get(&mine.key.space) else {
                    continue;
                };
                let (group, rules) = (mine.key.group(request.group_count()), space.rules());
                let holders = &mut pass.poll(request, (group, rules), row);
                let awaits = holders.iter().any(|holder| holder.reply.is_none());
                for holder in holders.iter_mut().filter(|holder| holder.node == own) {
                    holder.reply = None;
                }
                let poll = Poll { rules, holders };
                if poll.newest().content.is_some() {
                    continue;
                } else if poll.is_conclusive() {
                    changes.push((mine.key, mine.record, Record::tombstone(mine.record.stamp)));
                } else if awaits {
                    purged.undecided += 1;
                } else {
                    purged.unconfirmed += 1;
                }
            }
            let (dropped, failed) = apply(shared, &changes, request.deadline_ms);
            purged.dropped += dropped;
            purged.undecided += failed.len() as u64;
        }
        purged.undecided += u64::from(!pass.is_over() || pass.absent().any(|node| node == own));
        Ok(purged)
    }
}
