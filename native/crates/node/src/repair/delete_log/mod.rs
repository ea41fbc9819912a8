//! A log of recently deleted cache blocks, for owners that missed the deletes.
//!
//! An owner that was down during a delete would serve the block again, or spread it by repair. Each
//! owner therefore logs the deletes that it receives. The others read that log with `List`
//! (docs/reference/formats.md) before they serve again and before they copy blocks. An entry names
//! the write id, so a later put of the same key is not affected. If the client could not reach a
//! holder, a further entry names that node instead, which drops whichever write it has.

pub(crate) mod apply;

use std::collections::{HashMap, HashSet, VecDeque};

use holdfast_tiers::{DELETIONS_MAX, Deletion};
use holdfast_wire::{BlockId, LIST_DELETED, ListAnswer, ListedBlock, is_missed_by};
use parking_lot::Mutex;

/// The number of entries that are copied each time the lock is taken.
const PART: usize = 4096;

/// A ring of deletes in arrival order, numbered from 0. When it is full (about 24 MiB), the oldest
/// are dropped.
struct Log {
    /// The log's random id. A restarted node starts a new log, even if it kept its blocks.
    number: u32,
    /// The sequence number of the oldest entry.
    first: u64,
    entries: VecDeque<Deletion>,
}

impl Log {
    fn new() -> Self {
        Self {
            number: holdfast_tiers::random_number() as u32 >> 1,
            first: 0,
            entries: VecDeque::new(),
        }
    }

    fn push(&mut self, deletion: Deletion, limit: usize) {
        if self.entries.len() >= limit {
            self.entries.pop_front();
            self.first += 1;
        }
        if self.end() == u64::from(u32::MAX) {
            // Sequence numbers would overflow a cursor, so continue under a new log id.
            self.number = (self.number + 1) & (u32::MAX >> 1);
            self.first = 0;
        }
        self.entries.push_back(deletion);
    }

    fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    fn from(&self, entry: u64) -> impl Iterator<Item = &Deletion> {
        let entry = entry.clamp(self.first, self.end());
        self.entries.range((entry - self.first) as usize..)
    }
}

/// A position in a log. A cursor encodes it as 31 bits of log id and 32 bits of sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Place {
    log: u32,
    entry: u64,
}

impl Place {
    fn of_cursor(cursor: u64) -> Self {
        Self {
            log: ((cursor & !LIST_DELETED) >> 32) as u32,
            entry: cursor & u64::from(u32::MAX),
        }
    }

    fn cursor(self) -> u64 {
        LIST_DELETED | u64::from(self.log) << 32 | self.entry
    }
}

/// How far another node's log was read.
#[derive(Debug, Clone, Copy)]
struct LogCursor {
    next: Place,
    /// Set if the peer dropped entries from its log before this node had read them.
    gap: Option<Gap>,
}

/// When a node finds that it has missed entries of a peer's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Gap {
    /// In a survey, so clients have probably sent these deletes here too.
    WhileServing,
    /// When it returns after an absence.
    OnReturn,
}

/// The deletes that this node received from clients (`told`), and read from peers (`heard`).
pub(crate) struct DeleteLog {
    told: Mutex<Log>,
    heard: Mutex<Log>,
    cursors: Mutex<HashMap<u64, LogCursor>>,
    /// The entries that name this node and that it has applied. Logs are read again after every
    /// restart, when such an entry must not drop a later write.
    applied: Mutex<HashSet<(u32, BlockId, u32)>>,
    limit: usize,
}

impl DeleteLog {
    /// Creates a log that starts with the deletes recovered from before the node's restart.
    pub(crate) fn new(remembered: Vec<Deletion>, own_node: u64) -> Self {
        let delete_log = Self::with_capacity(DELETIONS_MAX);
        let applied = remembered
            .iter()
            .filter(|it| is_missed_by(own_node, it.write_id));
        *delete_log.applied.lock() = applied.map(|it| (it.space, it.id, it.write_id)).collect();
        delete_log.told.lock().entries = remembered.into();
        delete_log
    }

    fn with_capacity(limit: usize) -> Self {
        Self {
            told: Mutex::new(Log::new()),
            heard: Mutex::new(Log::new()),
            cursors: Mutex::default(),
            applied: Mutex::default(),
            limit,
        }
    }

    /// Logs the ids that have a write id in `written_by`.
    fn note(&self, space: u32, ids: &[BlockId], written_by: &[Option<u32>]) {
        let mut told = self.told.lock();
        for (id, write_id) in ids.iter().zip(written_by) {
            if let Some(write_id) = *write_id {
                let deletion = Deletion {
                    space,
                    id: *id,
                    write_id,
                };
                told.push(deletion, self.limit);
            }
        }
    }

    /// Returns a page of the log for a peer, starting at `cursor`. A cursor from a different log
    /// starts at the oldest entry.
    pub(crate) fn page(&self, cursor: u64, limit: u32) -> ListAnswer {
        let told = self.told.lock();
        let place = Place::of_cursor(cursor);
        let known = if place.log == told.number {
            place.entry
        } else {
            0
        };
        let from = known.clamp(told.first, told.end());
        let blocks: Vec<_> = told
            .from(from)
            .take(limit as usize)
            .map(|deleted| ListedBlock::deleted(deleted.space, deleted.id, deleted.write_id))
            .collect();
        let next = Place {
            log: told.number,
            entry: from + blocks.len() as u64,
        };
        ListAnswer {
            next: next.cursor(),
            blocks,
        }
    }

    /// Calls `visit` for every delete in both logs. It holds no lock during the calls.
    pub(crate) fn each(&self, mut visit: impl FnMut(&Deletion)) {
        for log in [&self.told, &self.heard] {
            let (mut next, end) = {
                let log = log.lock();
                (log.first, log.end())
            };
            while next < end {
                let log = log.lock();
                let part: Vec<_> = log.from(next).take(PART).copied().collect();
                next = next.max(log.first) + part.len() as u64;
                drop(log);
                if part.is_empty() {
                    // The log has restarted its numbering in the meantime.
                    break;
                }
                part.iter().for_each(&mut visit);
            }
        }
    }

    /// Returns whether this node has missed entries of a peer's log, and clears that flag.
    pub(crate) fn take_gap(&self, node: u64) -> Option<Gap> {
        self.cursors.lock().get_mut(&node)?.gap.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_log_forgets_the_oldest_and_its_reader_can_tell() {
        let delete_log = DeleteLog::with_capacity(3);
        let ids: Vec<BlockId> = (0..5).map(|number| [number; 16]).collect();
        delete_log.note(7, &ids, &[Some(1), None, Some(3), Some(4), Some(5)]);
        let entry = |page: &ListAnswer| Place::of_cursor(page.next).entry;
        let first = delete_log.page(LIST_DELETED, 2);
        let writes: Vec<_> = first.blocks.iter().map(|block| block.write_id).collect();
        assert_eq!(writes, [3, 4], "the block that was not here is not named");
        assert_eq!(entry(&first), 3, "one was forgotten before these two");
        let second = delete_log.page(first.next, 9);
        assert_eq!((entry(&second), second.blocks.len()), (4, 1));
        let end = delete_log.page(second.next, 9);
        assert_eq!((entry(&end), end.blocks.len()), (4, 0));
    }

    #[test]
    fn a_log_whose_numbers_are_used_up_goes_on_as_another() {
        let delete_log = DeleteLog::with_capacity(3);
        delete_log.told.lock().first = u64::from(u32::MAX) - 2;
        let ids: Vec<BlockId> = (0..4).map(|number| [number; 16]).collect();
        delete_log.note(7, &ids[..2], &[Some(1), Some(2)]);
        let read = delete_log.page(LIST_DELETED, 9).next;
        delete_log.note(7, &ids[2..], &[Some(3), Some(4)]);
        let writes = |page: ListAnswer| -> Vec<_> {
            page.blocks.iter().map(|block| block.write_id).collect()
        };
        let next = delete_log.page(read, 9);
        let end = delete_log.page(next.next, 9);
        assert_eq!(writes(next), [2, 3, 4]);
        assert_eq!(writes(end), []);
    }

    #[test]
    fn each_delete_is_visited_once() {
        let delete_log = DeleteLog::with_capacity(3 * PART);
        let count = 2 * PART as u32 + 5;
        for number in 0..count {
            delete_log.note(7, &[[1; 16]], &[Some(number)]);
        }
        let mut seen = Vec::new();
        delete_log.each(|deletion| seen.push(deletion.write_id));
        assert!(seen.into_iter().eq(0..count));
    }

    #[test]
    fn a_place_in_another_log_is_the_beginning_of_this_one() {
        let (before, after) = (DeleteLog::with_capacity(9), DeleteLog::with_capacity(9));
        let ids: Vec<BlockId> = (0..3).map(|number| [number; 16]).collect();
        before.note(7, &ids, &[Some(1), Some(2), Some(3)]);
        let read = before.page(LIST_DELETED, 9).next;
        after.note(7, &ids[..1], &[Some(4)]);
        assert_eq!(after.page(read, 9).blocks.len(), 1);
    }
}
