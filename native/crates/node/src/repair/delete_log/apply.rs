//! Applies deletes to the store: those of clients, and those read from peers' logs.

use std::collections::HashMap;

use holdfast_tiers::{DeleteDone, Deletion};
use holdfast_wire::limits::KEYS_PER_REQUEST_MAX;
use holdfast_wire::{BlockId, ListRequest, ListedBlock, is_missed_by};

use super::{DeleteLog, Gap, LogCursor, Place};
use crate::repair::peer_connection::{Peer, PeerConnection, PeerError};
use crate::server::shared::Shared;
use crate::{Node, NodeError};

impl DeleteLog {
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

    /// Reads the new entries of a peer's log, drops those blocks here, and returns their number.
    /// A log that an old release wrote also has durable blocks. These are skipped, because stamps
    /// order their deletes.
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
