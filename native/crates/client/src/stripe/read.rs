//! Reads of striped blocks: chooses the chunks to request, and applies their responses.

use std::sync::Arc;

use holdfast_wire::KeyStatus;

use super::decoding::DecodeBatch;
use super::key::StripeKey;
use super::replacement::replacement_index;
use super::{ReadProgress, Stripes};
use crate::cluster::view::ClusterView;
use crate::connection::pool::ConnectionPool;
use crate::ops::batches::Batches;
use crate::ops::operation::Running;
use crate::ops::table::OperationTable;

pub(super) fn hit_or_corrupt(is_intact: bool) -> KeyStatus {
    match is_intact {
        true => KeyStatus::Hit,
        false => KeyStatus::Corrupt,
    }
}

impl Running {
    /// Adds the chunks that a key lacks to `batches`. Returns false if it cannot get enough.
    pub(super) fn request_chunks(
        &mut self,
        key: u32,
        pool: &ConnectionPool,
        cluster: &mut ClusterView,
        batches: &mut Batches,
    ) -> bool {
        while let Some(ReadProgress::Short(lacking)) =
            self.stripes.as_ref().map(|it| it.progress(key))
        {
            let found = self.find_candidates(key, lacking, pool);
            let Some(stripes) = &mut self.stripes else {
                break;
            };
            let state = &mut stripes.keys[key as usize];
            // A cache miss does not wait for slow nodes that could not turn it into a hit.
            let is_worth_waiting = self.durable.is_some()
                || state.expected() > 0
                || state.held_or_open() + found.len() >= stripes.scheme.data();
            // Request chunks only if they, or responses still outstanding, could complete the key.
            if found.len() == lacking || (state.is_open() && is_worth_waiting) {
                for (node, ordinal, slot) in found {
                    state.ask(ordinal, slot);
                    batches.push_chunk(node, slot, key);
                }
                break;
            }
            if !self.restart_with_newer_map(key, cluster) {
                return false;
            }
            if let Some(stripes) = &mut self.stripes {
                stripes
                    .keys
                    .iter_mut()
                    .for_each(StripeKey::reset_candidates);
            }
        }
        true
    }

    /// Returns (node, ordinal, slot) for up to `most` usable nodes that were not asked yet.
    ///
    /// An owner is asked for its own slot. A previous owner is asked for the slot of the node that
    /// replaced it, and only if that node did not deliver a chunk. The two may have the same shard,
    /// which must not be counted twice. Stalled nodes come last.
    fn find_candidates(
        &mut self,
        key: u32,
        most: usize,
        pool: &ConnectionPool,
    ) -> Vec<(u64, usize, usize)> {
        let mut found: Vec<(u64, usize, usize)> = Vec::with_capacity(most);
        let mut stalled: Vec<(u64, usize, usize)> = Vec::new();
        let map = Arc::clone(&self.map);
        let id = self.ids[key as usize];
        let Some(stripes) = &mut self.stripes else {
            return found;
        };
        let shards = stripes.scheme.shards();
        let owners = shards.min(map.width);
        let (row, previous) = map.rows(&id, owners);
        let state = &mut stripes.keys[key as usize];
        for ordinal in 0.. {
            let candidate = match &self.durable {
                Some(call) => call.source(key, ordinal),
                None if ordinal < 2 * owners => map.candidate(&id, owners, ordinal),
                None => None,
            };
            let Some(candidate) = candidate.filter(|_| found.len() < most) else {
                break;
            };
            let is_free = |slot: &usize| {
                let mut chosen = found.iter().chain(&stalled);
                state.is_free(*slot) && chosen.all(|(_, _, other)| other != slot)
            };
            let slot = match candidate {
                // Any free slot will do: the probe showed that no other source has this shard.
                Some(_) if ordinal >= owners && self.durable.is_some() => {
                    (0..shards).rev().find(is_free).unwrap_or(0)
                }
                Some(_) if ordinal >= owners => {
                    replacement_index(ordinal - owners, previous, row, &-1)
                }
                _ => ordinal % owners,
            };
            if state.is_asked(ordinal) || !is_free(&slot) {
                continue;
            }
            match candidate {
                Some(node) if !pool.usable(node) => {
                    self.keys[key as usize].seen.add(KeyStatus::Unreachable);
                    state.pass_over(ordinal);
                }
                Some(node) if pool.is_stalled(node) => stalled.push((node, ordinal, slot)),
                Some(node) => found.push((node, ordinal, slot)),
                None => state.pass_over(ordinal),
            }
        }
        found.append(&mut stalled);
        found.truncate(most);
        found
    }

    /// Records that a key has too few shards of one version. Returns whether its chunks can never
    /// be decoded, because two puts raced and neither completed. For a durable block it returns
    /// false, because mixed versions there mean that the block was replaced during the read.
    pub(super) fn note_too_few_shards(&mut self, key: u32) -> bool {
        let has_enough_chunks = |it: &&Stripes| it.keys[key as usize].held() >= it.scheme.data();
        let Some(stripes) = self.stripes.as_deref().filter(has_enough_chunks) else {
            return false;
        };
        let seen = &mut self.keys[key as usize].seen;
        let have_all_responded = seen.only_misses();
        seen.add(KeyStatus::Miss);
        have_all_responded && stripes.versions(key).len() > 1 && self.durable.is_none()
    }

    /// Records the response for one chunk of a read. Returns whether the key needs more chunks.
    pub(crate) fn record_chunk(
        &mut self,
        (slot, key): (usize, u32),
        (status, sum): (KeyStatus, u32),
    ) -> bool {
        let Some(stripes) = &mut self.stripes else {
            return false;
        };
        let is_hit = status == KeyStatus::Hit;
        if is_hit {
            stripes.note_sum(slot, key, sum);
        }
        let is_chunk = is_hit && stripes.is_chunk(slot, key);
        stripes.keys[key as usize].answered(slot, is_chunk);
        if self.keys[key as usize].decided {
            return false;
        }
        if !is_chunk {
            let status = if is_hit { KeyStatus::Corrupt } else { status };
            self.keys[key as usize].seen.add(status);
        }
        match stripes.progress(key) {
            ReadProgress::Whole => {
                let status = hit_or_corrupt(stripes.is_block(key));
                self.decide(key, status);
                false
            }
            ReadProgress::Computable => {
                if !stripes.computable.contains(&key) {
                    stripes.computable.push(key);
                }
                false
            }
            ReadProgress::Expecting => false,
            // While a block has shown only misses, it is probably absent. The responses that are
            // still expected will prove that, so asking other owners would be wasted.
            ReadProgress::Short(_) => {
                let state = &stripes.keys[key as usize];
                let seems_absent = status == KeyStatus::Miss && state.held() == 0;
                !(seems_absent && state.expected() > 0 && self.durable.is_none())
            }
        }
    }

    /// Whether every undecided key has enough chunks to be decoded. A chunk that is being copied
    /// cannot be cancelled, so decoding waits for it.
    pub(crate) fn is_ready_to_decode(&mut self) -> bool {
        self.can_begin_decode()
            .is_some_and(|keys| keys >= self.undecided)
    }

    /// Returns the number of decodable keys, if there are any and no copy or decode is running.
    fn can_begin_decode(&mut self) -> Option<usize> {
        let stripes = self.stripes.as_mut()?;
        (stripes.computable).retain(|key| !self.keys[*key as usize].decided);
        let is_idle = stripes.computing.is_empty() && self.copying == 0;
        Some(stripes.computable.len()).filter(|keys| is_idle && *keys > 0)
    }

    pub(crate) fn begin_decode(&mut self) -> Option<DecodeBatch> {
        let stripes = self.stripes.as_mut()?;
        stripes.computing = std::mem::take(&mut stripes.computable);
        stripes.computing.sort_unstable();
        DecodeBatch::new(self.shared.token, stripes, self.segments.as_ref()?)
    }

    pub(crate) fn end_decode(&mut self) {
        if let Some(stripes) = &mut self.stripes {
            stripes.computing.clear();
        }
    }

    /// Stops waiting for chunks. Returns whether any were outstanding.
    pub(crate) fn close_stripes(&mut self) -> bool {
        let keys = self.stripes.as_mut().map_or(&mut [][..], |it| &mut it.keys);
        let was_open = keys.iter().any(StripeKey::is_open);
        keys.iter_mut().for_each(StripeKey::close);
        was_open
    }

    /// Ends a striped operation early. Keys with enough stored chunks succeed, and after a timeout
    /// the keys with enough received chunks are still decoded.
    pub(crate) fn end_stripes(&mut self, status: KeyStatus, operations: &mut OperationTable) {
        if self.stripes.is_none() {
            return;
        }
        self.close_stripes();
        if self.kind.asks_all() {
            for key in self.undecided_keys() {
                if let Some(status) = self.stored_status(key) {
                    self.decide(key, status);
                }
            }
        } else if status != KeyStatus::TimedOut {
            operations.discard_decode(self);
        } else if self.can_begin_decode().is_some() {
            operations.queue_decode(self);
        }
    }

    /// Whether a key's missing shards are being computed.
    pub(crate) fn is_computing(&self, key: u32) -> bool {
        let computing = |stripes: &Stripes| stripes.computing.binary_search(&key).is_ok();
        self.stripes.as_deref().is_some_and(computing)
    }
}

impl Stripes {
    /// Whether the checksums of the data shards combine to the checksum of the written block.
    fn is_block(&self, key: u32) -> bool {
        if self.memory.is_none() {
            return true;
        }
        let mut sums = Vec::with_capacity(self.scheme.data());
        let mut block_checksum = None;
        for slot in 0..self.scheme.data() {
            let Some(tail) = self.tail(slot, key) else {
                return false;
            };
            sums.push(self.shard_checksum(slot, key, &tail));
            block_checksum = Some(tail.version.block_checksum);
        }
        block_checksum == Some(self.scheme.block_checksum(self.block_bytes, &sums))
    }
}
