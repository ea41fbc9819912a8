//! The state and the result of one operation.
//!
//! Invariants:
//! - A key's status is final once it is decided. `undecided` counts the other keys.
//! - An operation is complete only when no key is undecided or deferred, and no thread copies for
//!   it.
//! - The result is set once.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use holdfast_sync::Condvar;
use holdfast_wire::limits::SINGLE_HOLDERS;
use holdfast_wire::{BlockId, KeyStatus, StatEntry, WriteKey};

use crate::cluster::map::ClusterMap;
use crate::cluster::view::Space;
use crate::connection::CopyBlock;
use crate::ops::durable::call::DurableCall;
use crate::ops::kind::OperationKind;
use crate::ops::merge::Seen;
use crate::ops::request::Request;
use crate::stripe::decoding::DecodeBatch;
use crate::stripe::{Stripes, stripe_bytes};
use crate::{ClientError, Segments};

/// The result of an operation that has ended.
#[derive(Debug, Default)]
pub struct OperationResult {
    /// The status of each key.
    pub statuses: Vec<KeyStatus>,
    /// The number of unserved keys by reason. `copy_lost` counts the keys that were stored on fewer
    /// nodes than the space requires.
    pub reasons: BTreeMap<&'static str, u64>,
    /// For a stat, the node that holds each key's block, and the block's metadata.
    pub stats: Vec<Option<(u64, StatEntry)>>,
    /// For a call on retentions, the body of each answer.
    pub bodies: Vec<Vec<u8>>,
}

/// The part of an operation that is shared with the caller's handle.
pub(crate) struct OperationShared {
    pub token: u64,
    pub result: OnceLock<OperationResult>,
    /// Signalled when the operation ends, when its waiting thread must take over the I/O, and when
    /// a copy step finishes.
    pub changed: Condvar,
}

impl OperationShared {
    pub(crate) fn done(&self) -> bool {
        self.result.get().is_some()
    }

    pub(crate) fn result(&self) -> Result<&OperationResult, ClientError> {
        self.result.get().ok_or(ClientError::NotDone)
    }
}

/// What is known of one key of a running operation.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct KeyState {
    /// The ordinal of the next candidate node to ask.
    pub next: u8,
    /// The number of outstanding responses.
    pub open: u8,
    pub decided: bool,
    /// Whether an owner has rejected the key because its map differs from the operation's.
    pub declined: bool,
    /// Whether the key must wait for a newer cluster map before it is retried.
    pub awaits_map: bool,
    /// Whether a busy or unreachable result is probably transient, and worth a retry. Set if:
    /// - the client closed the connection of the key's put, and the node may not know yet, or
    /// - an owner of a striped block was busy or did not complete its handshake.
    pub cut: bool,
    /// Whether a holder failed during this try of a put or delete, so that the next try differs: a
    /// put goes to the stand-in, and a delete names the holder that has missed it.
    pub has_lost_holder: bool,
    pub seen: Seen,
}

/// Blocks of one request that lie in shared memory and are to be copied.
pub(crate) struct CopyBatch {
    pub node: u64,
    pub request: Box<Request>,
    pub blocks: VecDeque<CopyBlock>,
    /// The indices in the request of the blocks that failed their checksum.
    pub mismatched: Vec<usize>,
    /// The id and the write id of each block in `mismatched`.
    pub corrupt: Vec<(BlockId, u32)>,
}

/// A validated call that is ready to start.
pub(crate) struct Call {
    pub kind: OperationKind,
    pub space: u32,
    pub ids: Vec<BlockId>,
    pub write_keys: Vec<WriteKey>,
    pub segments: Option<Arc<Segments>>,
    pub checksums: Vec<u32>,
    pub stripes: Option<Box<Stripes>>,
    pub durable: Option<Box<DurableCall>>,
    pub argument: u32,
    pub holder: u32,
    pub name: Option<Arc<[u8]>>,
    pub first_position: u32,
    pub deadline: Instant,
    pub notify: bool,
}

impl Call {
    /// The bytes that the call counts against the limit on payload in flight.
    pub(crate) fn payload_bytes(&self, space: &Space) -> u64 {
        let block_bytes = match (&self.segments, space.scheme) {
            (Some(_), Some(scheme)) => stripe_bytes(scheme, space.block_bytes, self.kind),
            (Some(_), None) => space.block_bytes as u64,
            (None, _) => 0,
        };
        self.ids.len() as u64 * block_bytes
    }
}

pub(crate) struct Running {
    pub shared: Arc<OperationShared>,
    pub kind: OperationKind,
    pub space: u32,
    pub copies: usize,
    /// The state of the quorum protocol, if the space is durable.
    pub durable: Option<Box<DurableCall>>,
    /// See [`crate::ClientConfig::spare_chunks`].
    pub spare_chunks: usize,
    pub block_bytes: usize,
    pub ids: Vec<BlockId>,
    /// The write keys, if the ticket requires them for puts. Requests carry them instead of `ids`.
    pub write_keys: Vec<WriteKey>,
    pub segments: Option<Arc<Segments>>,
    /// A put's precomputed checksums, if any. There is one per key, or for striped blocks one per
    /// chunk, ordered by slot and then by key.
    pub checksums: Vec<u32>,
    /// A pin's duration in milliseconds, the mode of an exists call, or the random id of a put or
    /// delete.
    pub argument: u32,
    /// For a pin, the KV lease that retains or releases the blocks, or 0.
    pub holder: u32,
    /// See [`crate::Client::start_named`].
    pub name: Option<Arc<[u8]>>,
    pub bodies: Vec<Vec<u8>>,
    pub first_position: u32,
    pub deadline: Instant,
    /// When a read stops waiting for a silent node and asks the next candidate.
    pub hedge_at: Option<Instant>,
    pub map: Arc<ClusterMap>,
    pub keys: Vec<KeyState>,
    pub statuses: Vec<KeyStatus>,
    pub stats: Vec<Option<(u64, StatEntry)>>,
    /// The keys that will be retried after a backoff, or when a newer map arrives.
    pub deferred: Vec<u32>,
    /// Whether a timer is set to retry the deferred keys.
    pub is_retry_scheduled: bool,
    /// The number of retry rounds that have been scheduled.
    pub tries: u32,
    /// The newest map epoch with which an owner has rejected a key.
    pub awaited_epoch: u64,
    /// The number of keys that have no final status yet.
    pub undecided: usize,
    /// The connections that carry or have carried the operation's requests.
    pub connections: Vec<u64>,
    pub copy_batches: VecDeque<CopyBatch>,
    /// The erasure coding state, if the space is striped.
    pub stripes: Option<Box<Stripes>>,
    /// The stripes that wait to be decoded.
    pub decode: Option<DecodeBatch>,
    /// The number of batches that threads are copying or decoding for this operation right now.
    pub copying: usize,
    /// The status with which the operation was ended early. It finishes once `copying` is 0.
    pub ending: Option<KeyStatus>,
    pub notify: bool,
    /// Whether the caller has dropped its handle.
    pub orphaned: bool,
    pub payload_bytes: u64,
    /// A put's duplicate keys, each as (its index, the index of the first occurrence).
    pub duplicates: Vec<(u32, u32)>,
}

impl Running {
    pub(crate) fn new(
        token: u64,
        call: Call,
        space: &Space,
        map: Arc<ClusterMap>,
        spare_chunks: usize,
    ) -> Box<Self> {
        let keys = call.ids.len();
        // A read that has another replica to go to is hedged after half of its time.
        let has_alternative = space.copies > 1 || map.has_previous();
        let is_hedged = has_alternative && !call.kind.asks_all() && call.stripes.is_none();
        let halfway = |now: Instant| now + call.deadline.saturating_duration_since(now) / 2;
        let mut running = Box::new(Self {
            shared: Arc::new(OperationShared {
                token,
                result: OnceLock::new(),
                changed: Condvar::new(),
            }),
            hedge_at: is_hedged.then(|| halfway(Instant::now())),
            payload_bytes: call.payload_bytes(space),
            kind: call.kind,
            space: call.space,
            copies: space.copies,
            durable: call.durable,
            spare_chunks,
            block_bytes: space.block_bytes,
            ids: call.ids,
            write_keys: call.write_keys,
            segments: call.segments,
            checksums: call.checksums,
            argument: call.argument,
            holder: call.holder,
            name: call.name,
            bodies: Vec::new(),
            first_position: call.first_position,
            deadline: call.deadline,
            map,
            keys: vec![KeyState::default(); keys],
            statuses: vec![KeyStatus::Miss; keys],
            stats: match call.kind {
                OperationKind::Stat => vec![None; keys],
                _ => Vec::new(),
            },
            deferred: Vec::new(),
            is_retry_scheduled: false,
            tries: 0,
            awaited_epoch: 0,
            undecided: keys,
            connections: Vec::new(),
            copy_batches: VecDeque::new(),
            stripes: call.stripes,
            decode: None,
            copying: 0,
            ending: None,
            notify: call.notify,
            orphaned: false,
            duplicates: Vec::new(),
        });
        if call.kind == OperationKind::Put && keys > 1 {
            running.set_duplicates_aside();
        }
        running
    }

    /// Excludes a put's duplicate keys from sending. They get the result of the first occurrence.
    fn set_duplicates_aside(&mut self) {
        let mut first: HashMap<BlockId, u32> = HashMap::with_capacity(self.ids.len());
        for key in 0..self.ids.len() as u32 {
            let known = *first.entry(self.ids[key as usize]).or_insert(key);
            if known != key {
                self.duplicates.push((key, known));
                self.decide(key, KeyStatus::Unknown);
            }
        }
    }

    pub(crate) fn token(&self) -> u64 {
        self.shared.token
    }

    pub(crate) fn undecided_keys(&self) -> Vec<u32> {
        let keys = 0..self.keys.len() as u32;
        keys.filter(|key| !self.keys[*key as usize].decided)
            .collect()
    }

    /// Whether every key is decided and nothing accesses the operation's memory.
    pub(crate) fn is_complete(&self) -> bool {
        self.deferred.is_empty() && self.undecided == 0 && self.copying == 0
    }

    /// The number of keys that were found, or that a put has stored.
    pub(crate) fn served_keys(&self) -> u64 {
        let served = match self.kind {
            OperationKind::Put => KeyStatus::Stored,
            _ => KeyStatus::Hit,
        };
        self.statuses.iter().filter(|it| **it == served).count() as u64
    }

    /// Sets a key's final status by merging the responses received so far.
    pub(crate) fn decide_by_responses(&mut self, key: u32) {
        self.decide(key, self.merged(key));
    }

    /// Whether the operation may have no waiter, so that the background thread must drive it.
    pub(crate) fn in_background(&self) -> bool {
        self.notify || self.orphaned
    }

    /// Whether only one node can have each key, so that a miss there is final.
    #[inline]
    pub(crate) fn has_one_candidate(&self) -> bool {
        self.holders() == 1 && !self.map.has_previous() && self.durable.is_none()
    }

    /// Whether a block has one copy, which is on the second owner if the first was away.
    #[inline]
    pub(crate) fn has_stand_in(&self) -> bool {
        self.copies == 1 && self.durable.is_none() && self.map.nodes.len() > 1
    }

    /// Whether the candidate with this ordinal is the stand-in, which seldom has the block.
    #[inline]
    pub(crate) fn is_stand_in(&self, ordinal: usize) -> bool {
        ordinal == 1 && self.has_stand_in() && self.map.width > 1
    }

    /// The number of owners that may hold a block.
    #[inline]
    pub(crate) fn holders(&self) -> usize {
        match self.has_stand_in() {
            true => SINGLE_HOLDERS.into(),
            false => self.copies,
        }
    }

    /// Returns candidate number `ordinal` for a key, in the form of [`ClusterMap::candidate`].
    #[inline]
    pub(crate) fn candidate(&self, key: u32, ordinal: usize) -> Option<Option<u64>> {
        match &self.durable {
            Some(call) => call.source(key, ordinal),
            None => (self.map).candidate(&self.ids[key as usize], self.holders(), ordinal),
        }
    }

    /// Sets a key's final status.
    #[inline]
    pub(crate) fn decide(&mut self, key: u32, status: KeyStatus) {
        if self.keys[key as usize].decided {
            return;
        }
        let checked = match self.durable {
            Some(_) => self.check_durable_read(key, status),
            None => Some(status),
        };
        let Some(status) = checked else { return };
        self.keys[key as usize].decided = true;
        self.statuses[key as usize] = status;
        self.undecided -= 1;
    }

    /// Records one response for a key that was sent to all its nodes. After the last response, the
    /// key is decided or deferred.
    pub(crate) fn count_response(&mut self, key: u32, status: KeyStatus) {
        let state = &mut self.keys[key as usize];
        state.seen.add(status);
        state.open = state.open.saturating_sub(1);
        if state.open == 0 {
            let merged = self.merged(key);
            if self.should_defer(key, merged) {
                self.deferred.push(key);
            } else {
                self.decide(key, merged);
            }
        }
    }

    /// Returns the status that a key's responses so far merge into.
    pub(crate) fn merged(&self, key: u32) -> KeyStatus {
        if let Some(status) = self.durable_status(key).or_else(|| self.stored_status(key)) {
            return status;
        }
        let seen = self.keys[key as usize].seen;
        match self.kind {
            OperationKind::Put => seen.put(),
            OperationKind::Delete => seen.delete(),
            _ if self.durable.is_some() => seen.read(),
            _ => seen.cache_read(),
        }
    }

    /// The result, once every key is decided.
    pub(crate) fn result(&mut self) -> OperationResult {
        for (place, first) in &self.duplicates {
            self.statuses[*place as usize] = self.statuses[*first as usize];
        }
        let mut reasons = BTreeMap::new();
        // A vector beats a map here: there are few distinct statuses, but often hundreds of keys.
        let mut unserved: Vec<(KeyStatus, u64)> = Vec::new();
        for (key, status) in self.statuses.iter().enumerate() {
            if !self.kind.served(*status) {
                match unserved.iter_mut().find(|(known, _)| known == status) {
                    Some((_, count)) => *count += 1,
                    None => unserved.push((*status, 1)),
                }
            } else if self.kind == OperationKind::Put
                && (self.keys[key].seen.degraded()
                    || self.lacks_chunks(key)
                    || self.lacks_owners(key))
            {
                *reasons.entry("copy_lost").or_insert(0) += 1;
            }
        }
        for (status, count) in unserved {
            let reason = match (self.kind, status) {
                (OperationKind::Pin, KeyStatus::Full) => "retention_limit",
                _ => reason(status),
            };
            *reasons.entry(reason).or_insert(0) += count;
        }
        OperationResult {
            statuses: std::mem::take(&mut self.statuses),
            reasons,
            stats: std::mem::take(&mut self.stats),
            bodies: std::mem::take(&mut self.bodies),
        }
    }
}

fn reason(status: KeyStatus) -> &'static str {
    match status {
        KeyStatus::Miss => "absent",
        KeyStatus::Hit | KeyStatus::Stored | KeyStatus::Present => "served",
        KeyStatus::Busy => "busy",
        KeyStatus::Refused => "refused",
        KeyStatus::Unknown => "unknown",
        KeyStatus::Corrupt => "corrupt",
        KeyStatus::NotOwner => "not_owner",
        KeyStatus::TimedOut => "timed_out",
        KeyStatus::Unreachable => "node_down",
        KeyStatus::Cancelled => "cancelled",
        KeyStatus::Full => "full",
    }
}
