//! Routing: chooses the nodes for each key and builds their requests.

use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_wire::limits::KEYS_PER_REQUEST_MAX;
use holdfast_wire::{FEATURE_FLASH, KeyStatus, missed_by};

use super::operation::Running;
use super::request::{Request, RequestKind};
use crate::cluster::view::ClusterView;
use crate::connection::pool::ConnectionPool;
use crate::ops::batches::{Batch, Batches, Target};
use crate::ops::kind::OperationKind;
use crate::ops::request::REQUEST_BYTES_MAX;

/// The payload limit for a get of whole blocks from a node with flash. The node responds only after
/// reading all blocks of a request, so several requests let disk and network overlap.
const GET_BYTES_MAX: usize = 4 << 20;
/// The payload limit for a get of chunks. It is small so that no node gets far ahead of the rest.
const GET_CHUNKS_BYTES_MAX: usize = 640 << 10;
/// The most unreachable holders that a delete names. Each takes a request to every other holder.
const MISSED_HOLDERS_MAX: usize = 3;
/// The deadline of the requests that name a holder after a delete has timed out.
const NAMING_DEADLINE: Duration = Duration::from_secs(5);

impl Running {
    /// Chooses the nodes for keys of replicated blocks. A key with no node left gets its final
    /// status.
    pub(crate) fn route_replicas(
        &mut self,
        keys: &[u32],
        pool: &ConnectionPool,
        cluster: &mut ClusterView,
    ) -> Batches {
        let mut batches = Batches::with_capacity(keys.len());
        // Cache the last usable node: most keys go to the same node as the previous key.
        let mut last_usable = None;
        let mut is_usable = |node| {
            let is_usable = last_usable == Some(node) || pool.usable(node);
            last_usable = is_usable.then_some(node);
            is_usable
        };
        for &key in keys {
            if self.kind.asks_all() {
                self.route_to_all(key, &mut is_usable, &mut batches);
            } else if let Some(node) = self.next_node(key, &mut is_usable, cluster) {
                batches.push(Target::new(node, None), key);
            } else {
                self.decide_by_responses(key);
            }
        }
        batches
    }

    fn route_to_all(
        &mut self,
        key: u32,
        is_usable: &mut impl FnMut(u64) -> bool,
        batches: &mut Batches,
    ) {
        let is_put = self.kind == OperationKind::Put;
        let limit = match is_put {
            true => self.holders().min(self.map.width),
            false => usize::MAX,
        };
        let missed = self.missed_holders(key, is_usable);
        for ordinal in 0..limit {
            let Some(candidate) = self.candidate(key, ordinal) else {
                break;
            };
            let Some(node) = candidate else { continue };
            let takes_one = is_put && self.has_stand_in();
            let state = &mut self.keys[key as usize];
            if !is_usable(node) {
                if !takes_one {
                    state.seen.add(KeyStatus::Unreachable);
                }
                continue;
            }
            for turn in 0..missed.len().max(1) {
                state.open += 1;
                let mut target = Target::new(node, None);
                target.missed_by = missed.get(turn).copied();
                batches.push(target, key);
            }
            if takes_one {
                break;
            }
        }
        if self.keys[key as usize].open == 0 {
            self.decide_by_responses(key);
        }
    }

    /// For a delete, names the holders of a key that cannot be reached. The others log that, so
    /// that the block does not return with such a node, even if they never had it.
    fn missed_holders(&self, key: u32, is_usable: &mut impl FnMut(u64) -> bool) -> Vec<u32> {
        if self.kind != OperationKind::Delete {
            return Vec::new();
        }
        let holders = (0..).map_while(|ordinal| self.candidate(key, ordinal));
        let away = holders.flatten().filter(|node| !is_usable(*node));
        let named = away.map(|node| missed_by(node, self.argument));
        named.take(MISSED_HOLDERS_MAX).collect()
    }

    /// Names a node that has not responded to a delete in time, and may never apply it. The call has
    /// no time left, so nothing waits for these requests.
    pub(super) fn name_silent_holder(
        &self,
        silent: u64,
        request: &Request,
        pool: &mut ConnectionPool,
    ) {
        let mut batches = Batches::default();
        for (&key, result) in request.keys.iter().zip(&request.results) {
            if *result == Some(KeyStatus::TimedOut) {
                let holders = (0..).map_while(|ordinal| self.candidate(key, ordinal));
                for node in holders.flatten().filter(|node| *node != silent) {
                    batches.push(Target::new(node, None), key);
                }
            }
        }
        for Batch { target, keys, .. } in batches.into_vec() {
            let deadline = Instant::now() + NAMING_DEADLINE;
            let mut naming = Request::own(RequestKind::Delete, self.space, deadline);
            naming.ids = keys.iter().map(|key| self.ids[*key as usize]).collect();
            naming.argument = missed_by(silent, self.argument);
            pool.submit_own(target.node, naming);
        }
    }

    /// Routes a call on retentions, whose ids are those of the nodes.
    pub(crate) fn route_to_nodes(&mut self, keys: &[u32], pool: &ConnectionPool) -> Batches {
        let mut batches = Batches::default();
        for &key in keys {
            let node = u128::from_le_bytes(self.ids[key as usize]) as u64;
            match pool.usable(node) {
                true => batches.push(Target::new(node, None), key),
                false => self.decide(key, KeyStatus::Unreachable),
            }
        }
        batches
    }

    /// The next usable candidate of a key.
    #[inline]
    fn next_node(
        &mut self,
        key: u32,
        is_usable: &mut impl FnMut(u64) -> bool,
        cluster: &mut ClusterView,
    ) -> Option<u64> {
        loop {
            let ordinal = self.keys[key as usize].next;
            let Some(candidate) = self.candidate(key, usize::from(ordinal)) else {
                if self.restart_with_newer_map(key, cluster) {
                    continue;
                }
                return None;
            };
            self.keys[key as usize].next = ordinal.saturating_add(1);
            match candidate {
                Some(node) if is_usable(node) => return Some(node),
                Some(_) => self.keys[key as usize].seen.add(KeyStatus::Unreachable),
                None => {}
            }
        }
    }

    /// Restarts routing with a newer map if one has arrived and this key ended as `NotOwner`.
    /// Returns whether it did. A durable operation changes maps by probing again instead.
    pub(crate) fn restart_with_newer_map(&mut self, key: u32, cluster: &mut ClusterView) -> bool {
        let restarts = self.merged(key) == KeyStatus::NotOwner
            && self.durable.is_none()
            && cluster.reroute(&mut self.map);
        if restarts {
            for state in &mut self.keys {
                (state.next, state.seen) = Default::default();
            }
        }
        restarts
    }

    /// Returns those connections to `node` whose outstanding keys can all be read from other nodes.
    pub(crate) fn hedgeable_connections(&self, node: u64, pool: &ConnectionPool) -> Vec<u64> {
        let has_alternative = |key: u32| {
            // A durable probe can always do without this node: it uses the others, or retries.
            let is_probing = self.durable.as_ref().is_some_and(|it| !it.is_reading(key));
            let first = usize::from(self.keys[key as usize].next);
            let rest = (first..).filter(|ordinal| !self.is_stand_in(*ordinal));
            let mut rest = rest.map_while(|ordinal| self.candidate(key, ordinal));
            is_probing
                || (self.kind != OperationKind::Put
                    && rest.any(|it| it.is_some_and(|node| pool.usable(node))))
        };
        pool.connections(&self.connections)
            .filter(|(_, it)| it.node == node && it.every_key(self.token(), has_alternative))
            .map(|(number, _)| number)
            .collect()
    }

    /// Returns the most keys that one request of `batch` may have. If `has_pairs`, the request
    /// must also fit in one RDMA message.
    pub(crate) fn keys_per_request(
        &self,
        batch: &Batch,
        pool: &ConnectionPool,
        has_pairs: bool,
    ) -> usize {
        let target = batch.target;
        let has_payload = target.attempt.is_none_or(|it| it.0 == RequestKind::Put);
        let Some(segments) = self.segments.as_ref().filter(|_| has_payload) else {
            return KEYS_PER_REQUEST_MAX as usize;
        };
        let stripes = self.stripes.as_ref().filter(|_| !batch.slots.is_empty());
        let has_flash = || {
            pool.connections_to(target.node)
                .any(|(_, it)| it.node_supports(FEATURE_FLASH))
        };
        let by_size = match stripes {
            Some(it) if self.kind == OperationKind::Get => GET_CHUNKS_BYTES_MAX / it.chunk_bytes(),
            Some(it) => REQUEST_BYTES_MAX / it.chunk_bytes(),
            None if self.kind == OperationKind::Get && has_flash() => {
                GET_BYTES_MAX / self.block_bytes
            }
            None => REQUEST_BYTES_MAX / self.block_bytes,
        };
        let most = by_size.clamp(1, KEYS_PER_REQUEST_MAX as usize);
        if !has_pairs {
            return most;
        }
        let pieces = match stripes.and_then(|it| it.memory.as_ref()) {
            None => segments.pieces(),
            // Chunks are read into a contiguous bounce buffer, so each is one piece.
            Some(_) if self.kind == OperationKind::Get => 1,
            Some(memory) => memory.chunks().pieces(),
        };
        pool.connections_to(target.node)
            .map(|(_, connection)| connection.rdma_keys_max(pieces))
            .filter(|keys| *keys > 0)
            .fold(most, usize::min)
    }

    pub(crate) fn request(&mut self, batch: Batch) -> Request {
        let Batch {
            target,
            keys,
            slots,
        } = batch;
        let stripes = self.stripes.as_ref().filter(|_| !slots.is_empty());
        let memory = stripes.and_then(|it| it.memory.as_ref());
        let chunks = memory.map(|it| Arc::clone(it.chunks()));
        let checksum = |(at, key): (usize, &u32)| {
            let slot = slots.get(at).map_or(0, |slot| usize::from(*slot));
            self.checksums[slot * self.ids.len() + *key as usize]
        };
        let names = match self.write_keys.is_empty() {
            true => &self.ids,
            false => &self.write_keys,
        };
        let mut request = Request {
            operation: self.token(),
            argument: match self.kind {
                OperationKind::Delete => target.missed_by.unwrap_or(0),
                _ => self.argument,
            },
            holder: self.holder,
            name: self.name.clone(),
            ids: keys.iter().map(|key| names[*key as usize]).collect(),
            checksums: match self.checksums.is_empty() {
                true => Vec::new(),
                false => keys.iter().enumerate().map(checksum).collect(),
            },
            keys,
            first_position: self.first_position,
            block_bytes: stripes.map_or(self.block_bytes, |it| it.chunk_bytes()),
            segments: chunks.or_else(|| self.segments.clone()),
            slots,
            map_epoch: self.map.epoch,
            ..Request::own(self.kind.request(), self.space, self.deadline)
        };
        if let Some((kind, stamp)) = target.attempt {
            self.stamp_request(&mut request, kind, stamp);
        }
        request
    }
}
