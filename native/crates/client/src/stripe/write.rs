//! Puts and pins of striped cache blocks, which go to every owner.

use std::sync::Arc;
use std::time::Instant;

use holdfast_wire::KeyStatus;

use super::Stripes;
use super::replacement::replacement_index;
use crate::connection::pool::ConnectionPool;
use crate::ops::batches::Batches;
use crate::ops::kind::OperationKind;
use crate::ops::operation::Running;
use crate::ops::request::{Request, RequestKind};

impl Running {
    /// Routes keys to all their usable owners that do not have their chunk yet.
    pub(crate) fn route_to_owners(&mut self, keys: &[u32], pool: &mut ConnectionPool) -> Batches {
        let mut batches = Batches::default();
        for key in keys {
            let owners = self.usable_owners(*key, pool);
            let Some(stripes) = &mut self.stripes else {
                break;
            };
            let needed = stripes.scheme.data();
            let state = &mut stripes.keys[*key as usize];
            // Send nothing if too few owners are usable: the chunks would only be removed again.
            if state.held() + owners.len() >= needed {
                for (slot, node) in owners {
                    state.ask(slot, slot);
                    batches.push_chunk(node, slot, *key);
                }
            }
            self.settle_key(*key, pool);
        }
        batches
    }

    /// Returns the slot and node of each usable owner that does not have its chunk yet.
    fn usable_owners(&mut self, key: u32, pool: &ConnectionPool) -> Vec<(usize, u64)> {
        let map = Arc::clone(&self.map);
        let id = self.ids[key as usize];
        let Some(stripes) = &mut self.stripes else {
            return Vec::new();
        };
        let owners = stripes.scheme.shards().min(map.width);
        let row: Vec<Option<u64>> = (0..owners)
            .map(|place| map.candidate(&id, owners, place).flatten())
            .collect();
        let mut usable = Vec::with_capacity(owners);
        for (slot, node) in stripes.nodes_to_ask(key, &row) {
            if pool.usable(node) {
                usable.push((slot, node));
            } else {
                let state = &mut self.keys[key as usize];
                state.seen.add(KeyStatus::Unreachable);
                state.cut |= pool.is_up(node);
            }
        }
        usable
    }

    /// Records one owner's response for its chunk of a key.
    pub(crate) fn record_at_owner(
        &mut self,
        (node, request): (u64, &Request),
        (slot, key): (usize, u32),
        status: KeyStatus,
        pool: &mut ConnectionPool,
    ) {
        if status == KeyStatus::NotOwner {
            self.note_not_owner(node, key, request);
        }
        let Some(stripes) = &mut self.stripes else {
            return;
        };
        let state = &mut stripes.keys[key as usize];
        let held = matches!(
            status,
            KeyStatus::Stored | KeyStatus::Present | KeyStatus::Hit
        );
        state.answered(slot, held);
        if status == KeyStatus::Stored {
            state.note_stored(slot);
        }
        if !held {
            self.keys[key as usize].seen.add(status);
        }
        // Busy probably means that another client is storing the same block, whose chunk is just as
        // good. Retry, because if both clients gave up, neither would store the block.
        let may_change = matches!(status, KeyStatus::Busy | KeyStatus::Unreachable);
        self.keys[key as usize].cut |= may_change;
        self.settle_key(key, pool);
    }

    /// Decides or defers a key once it has all its responses.
    fn settle_key(&mut self, key: u32, pool: &mut ConnectionPool) {
        let Some(stripes) = &self.stripes else {
            return;
        };
        let state = stripes.keys[key as usize];
        if self.keys[key as usize].decided || state.is_open() {
            return;
        }
        let merged = self.merged(key);
        if self.should_defer(key, merged) {
            self.deferred.push(key);
            return;
        }
        self.decide(key, merged);
        if self.leaves_rest(key, merged) {
            self.remove_chunks(key, pool);
        }
    }

    /// Ends a put without its slow nodes if enough chunks of every key are stored.
    pub(crate) fn end_put_if_slow(&mut self, pool: &ConnectionPool, now: Instant) {
        self.note_counted();
        if self.kind != OperationKind::Put || self.slow_requests(pool, now).is_empty() {
            return;
        }
        let stored = |key| Some((key, self.stored_status(key)?));
        let stored: Option<Vec<_>> = self.undecided_keys().into_iter().map(stored).collect();
        let Some(stored) = stored else { return };
        for (key, status) in stored {
            self.keys[key as usize].seen.add(KeyStatus::TimedOut);
            self.decide(key, status);
        }
        self.deferred.clear();
    }

    /// Deletes the chunks of a block that cannot be read, because they would only waste space. No
    /// operation waits for the deletes, and any chunk that they miss is evicted eventually.
    pub(super) fn remove_chunks(&self, key: u32, pool: &mut ConnectionPool) {
        let Some(stripes) = &self.stripes else {
            return;
        };
        let state = stripes.keys[key as usize];
        let slots: Vec<usize> = match self.kind {
            OperationKind::Put => state.stored_slots().collect(),
            _ => state.held_slots().collect(),
        };
        let owners = stripes.scheme.shards().min(self.map.width);
        let id = self.ids[key as usize];
        for slot in slots {
            let node = match stripes.nodes.is_empty() {
                true => self.map.candidate(&id, owners, slot).flatten(),
                false => stripes.nodes_of(key)[slot],
            };
            let Some(node) = node else {
                continue;
            };
            let mut removal = Request::own(RequestKind::Delete, self.space, self.deadline);
            removal.ids = vec![id];
            pool.submit_own(node, removal);
        }
    }

    /// Returns the success status of a striped put or pin for a key, or `None` if too few of its
    /// chunks are stored or pinned.
    pub(crate) fn stored_status(&self, key: u32) -> Option<KeyStatus> {
        let stripes = self.stripes.as_ref().filter(|_| self.kind.asks_all())?;
        let state = stripes.keys[key as usize];
        // Spare chunks are demanded only of owners that respond, or one that is down would stop
        // the puts of a code with one parity shard. It rebuilds its chunks when it returns.
        let has_all_within_reach =
            !state.is_open() && self.keys[key as usize].seen.has_no_refusal();
        let needed = match has_all_within_reach {
            true => stripes.scheme.data(),
            false => self.chunks_needed(key),
        };
        if state.held() < needed {
            return None;
        }
        Some(match self.kind {
            OperationKind::Put if state.stored_slots().next().is_some() => KeyStatus::Stored,
            OperationKind::Put => KeyStatus::Present,
            _ => KeyStatus::Hit,
        })
    }

    /// Returns the number of a key's chunks that a put or pin needs to succeed.
    fn chunks_needed(&self, key: u32) -> usize {
        let Some(stripes) = &self.stripes else {
            return 0;
        };
        match self.kind {
            OperationKind::Put => stripes.chunks_to_store(self.owners_of(key), self.spare_chunks),
            _ => stripes.scheme.data(),
        }
    }

    /// Whether a put has stored some but not all chunks of a key. A duplicate key has no chunks of
    /// its own, so it lacks none.
    pub(crate) fn lacks_chunks(&self, key: usize) -> bool {
        let lacks =
            |stripes: &Stripes| (1..stripes.scheme.shards()).contains(&stripes.keys[key].held());
        self.stripes.as_deref().is_some_and(lacks)
    }

    /// Whether a put has definitely failed and left too few chunks to read, so that they should be
    /// removed. If the outcome is unknown they are kept, because another put may rely on them.
    fn leaves_rest(&self, key: u32, merged: KeyStatus) -> bool {
        let few = |stripes: &Stripes| stripes.keys[key as usize].held() < stripes.scheme.data();
        self.kind == OperationKind::Put
            && matches!(merged, KeyStatus::Busy | KeyStatus::Refused)
            && self.stripes.as_deref().is_some_and(few)
    }

    /// Returns the number of owners that the map assigns to a key's chunks.
    fn owners_of(&self, key: u32) -> usize {
        let Some(stripes) = &self.stripes else {
            return 0;
        };
        let owners = stripes.scheme.shards().min(self.map.width);
        let id = self.ids[key as usize];
        (0..owners)
            .filter(|slot| self.map.candidate(&id, owners, *slot).flatten().is_some())
            .count()
    }
}

impl Stripes {
    /// Returns the node of each of a key's slots, in a put or pin.
    fn nodes_of(&self, key: u32) -> &[Option<u64>] {
        let shards = self.scheme.shards();
        &self.nodes[key as usize * shards..][..shards]
    }

    /// Returns each of a key's slots that has no chunk, with the node to ask. That is the slot's
    /// earlier node if it is still among `owners`, and otherwise that node's successor.
    fn nodes_to_ask(&mut self, key: u32, owners: &[Option<u64>]) -> Vec<(usize, u64)> {
        let shards = self.scheme.shards();
        if self.nodes.is_empty() {
            self.nodes = vec![None; shards * self.keys.len()];
        }
        let before = &self.nodes_of(key)[..owners.len()];
        let state = &self.keys[key as usize];
        let free = (0..owners.len()).filter(|slot| state.is_free(*slot));
        let asked: Vec<(usize, u64)> = free
            .filter_map(|slot| match before[slot] {
                Some(node) if owners.contains(&Some(node)) => Some((slot, node)),
                _ => Some((
                    slot,
                    owners[replacement_index(slot, before, owners, &None)]?,
                )),
            })
            .collect();
        for (slot, node) in &asked {
            self.nodes[key as usize * shards + slot] = Some(*node);
        }
        asked
    }

    /// Returns the number of chunks that a put must store: k plus `spare`, so that the block
    /// survives `spare` failures, but no more than there are `owners` and at least k.
    fn chunks_to_store(&self, owners: usize, spare: usize) -> usize {
        (self.scheme.data() + spare).min(owners.max(self.scheme.data()))
    }
}
