//! A log of recently deleted cache blocks, for owners that missed the deletes.
//!
//! An owner that was down during a delete would serve the block again, or spread it by repair. Each
//! owner therefore logs the deletes that it receives. The others read that log with `List`
//! (docs/reference/formats.md) before they serve again and before they copy blocks. An entry names
//! the write id, so a later put of the same key is not affected. If the client could not reach a
//! holder, a further entry names that node instead, which drops whichever write it has.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher, Hasher, RandomState};

use holdfast_tiers::{DELETIONS_MAX, DeleteDone, Deletion};
use holdfast_wire::limits::KEYS_PER_REQUEST_MAX;
use holdfast_wire::{BlockId, LIST_DELETED, ListAnswer, ListRequest, ListedBlock, is_missed_by};
use parking_lot::Mutex;

use crate::repair::peer_connection::{Peer, PeerConnection, PeerError};
use crate::server::shared::Shared;
use crate::{Node, NodeError};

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
            number: RandomState::new().build_hasher().finish() as u32 >> 1,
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

    /// Logs and applies a delete, and returns for each id whether it was stored. `missed_by` names
    /// a holder that has missed it, or is 0. `done` is called once the delete is synced.
    pub(crate) fn delete(
        &self,
        shared: &Shared,
        (space, ids): (u32, &[BlockId]),
        missed_by: u32,
        done: DeleteDone,
    ) -> Vec<bool> {
        let (engine, now_ms) = (&shared.engine, shared.clock.monotonic_ms());
        let mut logged = engine.written_by(space, ids, now_ms);
        let count = ids.len();
        let mut ids = ids.to_vec();
        if missed_by != 0 {
            ids.extend_from_within(..);
            logged.resize(ids.len(), Some(missed_by));
        }
        self.note(space, &ids, &logged);
        let mut found = vec![false; ids.len()];
        engine.delete_logged(space, (&ids, &logged), now_ms, &mut found, done);
        found.truncate(count);
        found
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

    /// Reads the new entries of a peer's log, drops those blocks here, and returns their number.
    /// Older releases also log durable blocks. These are skipped, because stamps order their
    /// deletes.
    pub(crate) fn read_from(
        &self,
        shared: &Shared,
        connection: &mut PeerConnection<'_>,
        node: u64,
        occasion: Gap,
    ) -> Result<u64, PeerError> {
        let known = self.cursors.lock().get(&node).copied();
        // On the first read of a log, a gap matters only if this node started with blocks. A node
        // that started empty has nothing that an earlier delete could apply to.
        let may_have_missed = known.is_some() || shared.engine.began_with_blocks();
        let mut reading = known.unwrap_or(LogCursor {
            next: Place { log: 0, entry: 0 },
            gap: None,
        });
        let mut dropped = 0;
        loop {
            let page = connection.list(&ListRequest {
                cursor: reading.next.cursor(),
                limit: KEYS_PER_REQUEST_MAX,
                group_count: 1,
                groups: vec![1],
            })?;
            dropped += self.obey(shared, &page.blocks);
            let count = page.blocks.len() as u64;
            let next = Place::of_cursor(page.next);
            let is_same = next.log == reading.next.log;
            let read = if is_same { reading.next.entry } else { 0 };
            if may_have_missed && next.entry > read + count {
                reading.gap = reading.gap.max(Some(occasion));
            }
            reading.next = next;
            self.cursors.lock().insert(node, reading);
            if count == 0 {
                return Ok(dropped);
            }
        }
    }

    fn obey(&self, shared: &Shared, deleted: &[ListedBlock]) -> u64 {
        let mut by_space: HashMap<u32, Vec<(BlockId, u32)>> = HashMap::new();
        let mut missed: HashMap<(u32, u32), Vec<BlockId>> = HashMap::new();
        let (mut heard, mut applied) = (self.heard.lock(), self.applied.lock());
        if applied.len() >= self.limit {
            applied.clear();
        }
        for block in deleted {
            let deletion = Deletion {
                space: block.space,
                id: block.id,
                write_id: block.write_id,
            };
            heard.push(deletion, self.limit);
            if shared.engine.holds_durably(block.space, &block.id) {
                continue;
            }
            if !is_missed_by(shared.config.identity.node, block.write_id) {
                let writes = by_space.entry(block.space).or_default();
                writes.push((block.id, block.write_id));
            } else if applied.insert((block.space, block.id, block.write_id)) {
                let ids = missed.entry((block.space, block.write_id)).or_default();
                ids.push(block.id);
            }
        }
        drop((heard, applied));
        // These count as a client's deletes, so that a peer that has copied such a write drops it.
        let found = missed.iter().flat_map(|((space, missed_by), ids)| {
            self.delete(shared, (*space, ids), *missed_by, Box::new(|_| ()))
        });
        let found = found.filter(|found| *found).count() as u64;
        let dropped = by_space
            .iter()
            .map(|(space, writes)| drop_writes(shared, *space, writes));
        found + dropped.sum::<u64>()
    }
}

/// Drops each block that still has the given write id, and returns the number dropped.
pub(crate) fn drop_writes(shared: &Shared, space: u32, writes: &[(BlockId, u32)]) -> u64 {
    let mut found = vec![false; writes.len()];
    let now_ms = shared.clock.monotonic_ms();
    let engine = &shared.engine;
    engine.delete_writes(space, writes, now_ms, &mut found);
    found.into_iter().filter(|found| *found).count() as u64
}

impl Node {
    /// Reads the new entries of a peer's delete log, drops those blocks here, and returns their
    /// number. Blocks the calling thread.
    ///
    /// # Errors
    /// [`NodeError::Pull`] when the peer cannot be reached, refuses, or the deadline passes.
    pub fn catch_up(&self, peer: &Peer, deadline_ms: u32) -> Result<u64, NodeError> {
        let shared = &self.shared;
        let deadline_us = shared.clock.monotonic_us() + u64::from(deadline_ms) * 1000;
        PeerConnection::open(&**shared, peer, deadline_us)
            .and_then(|mut connection| {
                shared
                    .delete_log
                    .read_from(shared, &mut connection, peer.node, Gap::OnReturn)
            })
            .map_err(|error| NodeError::Pull {
                node: peer.node,
                address: peer.address.clone(),
                reason: error.to_string(),
            })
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
