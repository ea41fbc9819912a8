//! Puts into durable spaces: answered when their blocks are on stable storage.

use std::iter;
use std::sync::Arc;

use holdfast_engine::{PutKey, RefusedReason, Reservation, SpaceSpec};
use holdfast_tiers::{DurableDone, NotDurable, RecordChange, ReservedBlock};
use holdfast_wire::{AnswerStatus, BlockId, KeyStatus, Record};
use parking_lot::Mutex;

use crate::admission::admitted_put::AdmittedPut;
use crate::admission::budget::{Charge, charge_of};
use crate::admission::caller::Denied;
use crate::connection::context::Context;
use crate::connection::exchange::Exchange;
use crate::connection::outgoing::RequestInfo;
use crate::connection::parked::Parked;
use crate::connection::session::Session;
use crate::server::route::Route;
use crate::server::shared::Shared;
use crate::server::wakeup::Wakeup;

/// Returns how many more blocks of a durable space fit, and the error for exceeding that.
pub(crate) fn capacity(spec: &SpaceSpec, shared: &Shared) -> (u64, Denied) {
    let (blocks, reason) = shared.engine.durable_capacity(spec);
    let status = match status_of(Err(reason)) {
        KeyStatus::Full => AnswerStatus::Full,
        KeyStatus::Busy => AnswerStatus::Busy,
        _ => AnswerStatus::PermissionDenied,
    };
    (blocks, Denied::new(status, reason.to_string()))
}

/// Refuses a put into a durable space if this node cannot store another block of it now.
pub(crate) fn check_capacity(
    session: &Session,
    spec: &SpaceSpec,
    shared: &Shared,
) -> Result<(), Denied> {
    match session
        .is_durable(spec.space)
        .then(|| capacity(spec, shared))
    {
        Some((0, denied)) => Err(denied),
        _ => Ok(()),
    }
}

/// Reserves memory for one block of a durable put. The put's position field is the block's
/// digest, and the block replaces the one that the writer's probe reported.
///
/// A writer that may not delete replaces nothing. Its block gets the lowest stamp that supersedes
/// this node's record, so that it cannot outrank a block that only other nodes have.
pub(crate) fn reserve(
    shared: &Shared,
    spec: &SpaceSpec,
    write: &PutKey,
    tag: u32,
    may_delete: bool,
) -> Reservation<ReservedBlock> {
    let Ok(records) = shared.engine.records(spec.space, &[write.id]) else {
        return Reservation::Busy;
    };
    let record = records[0];
    let Some(promise) = shared.promises.find(spec.space, &write.id, tag) else {
        return Reservation::Busy;
    };
    if !may_delete && promise.told.content.is_some() {
        // A correct writer overwrites only a block that is obsolete. Have repair check it.
        shared.promises.suspect(spec.space, &[write.id]);
        return Reservation::Refused(RefusedReason::NotPermitted);
    }
    let is_as_told = record.content.is_none() || record.content == promise.told.content;
    if promise.stamp < record.stamp || !is_as_told {
        return Reservation::Busy;
    }
    let stamp = match may_delete {
        true => promise.stamp,
        false => record.stamp,
    };
    match reserve_over(shared, spec, (write.id, record), write.position) {
        Reservation::Write(reserved) => Reservation::Write(reserved.stamped(stamp, false)),
        other => other,
    }
}

/// Reserves memory for a block with this digest, and drops the old block of `record`, if any.
///
/// An old block with another digest leaves a tombstone with its stamp, so that older blocks stay
/// deleted. A surplus chunk of the same block leaves no tombstone, because that could make the
/// block's other chunks count as deleted.
pub(crate) fn reserve_over(
    shared: &Shared,
    spec: &SpaceSpec,
    (id, record): (BlockId, Record),
    digest: u32,
) -> Reservation<ReservedBlock> {
    let (engine, now_ms) = (&shared.engine, shared.clock.monotonic_ms());
    if let Some(content) = record.content {
        let to = match content.digest == digest {
            true => Record::default(),
            false => Record::tombstone(record.stamp),
        };
        let change = RecordChange {
            id,
            from: record,
            to,
        };
        // The new block follows in the same log, so its sync covers this entry.
        if !engine.change_records(spec.space, &[change], now_ms, Box::new(|_| {}))[0] {
            return Reservation::Busy;
        }
    }
    let (key, mut found) = (PutKey { id, position: 0 }, Vec::new());
    let reserved = engine.reserve_durable(spec, &[key], digest, now_ms, &mut found);
    match reserved.ok().and(found.pop()) {
        // A concurrent write has stored the key first.
        None | Some(Reservation::Present) => Reservation::Busy,
        Some(reservation) => reservation,
    }
}

impl Shared {
    /// Returns whether a synced write may be acknowledged. Its promise must still be valid, and the
    /// map must be unchanged. Under a newer map, a new owner may have listed this node's records
    /// before the write, and would miss it.
    pub(crate) fn may_acknowledge(
        &self,
        (space, id): (u32, &BlockId),
        tag: u32,
        route: &Route,
    ) -> bool {
        let stamp = self.promises.redeem(space, id, tag);
        stamp.is_some_and(|stamp| u64::from(stamp.epoch) == route.epoch())
    }
}

/// The result of a block's write, or `None` while the write is in progress.
type BlockResult = Option<Result<(), NotDurable>>;

/// The blocks of one put that are being written and synced.
///
/// Their memory stays charged until the last write completes, even if the put was answered earlier.
/// This charge is what bounds the disk's queue, since flash itself sets no limit on it.
struct Syncing {
    state: Mutex<State>,
    wakeup: Wakeup,
}

struct State {
    told: Vec<BlockResult>,
    /// The number of writes that have not completed.
    left: usize,
    charge: Option<Charge>,
}

impl Syncing {
    fn new(blocks: usize, charge: Charge, wakeup: Wakeup) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::new(State {
                told: vec![None; blocks],
                left: blocks,
                charge: Some(charge),
            }),
            wakeup,
        })
    }

    fn callback(self: &Arc<Self>) -> DurableDone {
        let syncing = Arc::clone(self);
        Arc::new(move |block, result| {
            let mut state = syncing.state.lock();
            state.told[block as usize] = Some(result);
            state.left -= 1;
            if state.is_complete() {
                state.charge = None;
                drop(state);
                syncing.wakeup.wake();
            }
        })
    }
}

impl State {
    fn is_complete(&self) -> bool {
        self.left == 0
    }
}

/// A parked put that responds when its blocks are synced or its deadline is near.
struct SyncedPut {
    put: AdmittedPut,
    /// The key and id of each block that is written.
    blocks: Vec<(u32, BlockId)>,
    syncing: Arc<Syncing>,
}

impl AdmittedPut {
    /// Writes the blocks whose checksums match `expected`, and responds after the sync.
    pub(crate) fn sync(
        mut self,
        exchange: &mut Exchange,
        context: &mut Context<'_>,
        checksums: &[u32],
        expected: impl Iterator<Item = u32>,
    ) {
        let route = context.shared.route();
        let matching = self.matching(context.shared, &route, checksums, expected);
        if matching.is_empty() {
            // Respond now: with nothing to sync, no callback would wake the connection.
            let (info, epoch) = (self.info, self.declined_by.unwrap_or(route.epoch()));
            let statuses = self.settle_duplicates();
            return exchange.put_done(info, (&statuses, epoch), context);
        }
        let blocks: Vec<_> = matching.iter().map(|(it, _)| (it.key, it.id)).collect();
        let bytes = matching
            .iter()
            .map(|(it, _)| charge_of(it.slot.block_bytes() as u64));
        let charge = self.charge.split(bytes.sum());
        let reservations = matching
            .into_iter()
            .map(|(it, checksum)| (it.slot, checksum));
        let syncing = Syncing::new(blocks.len(), charge, context.wakeup());
        let (engine, now_ms) = (&context.shared.engine, context.now_ms());
        engine.commit_durable(context.flow, reservations, now_ms, &syncing.callback());
        exchange.parked.push(Box::new(SyncedPut {
            put: self,
            blocks,
            syncing,
        }));
    }
}

impl Parked for SyncedPut {
    fn info(&self) -> RequestInfo {
        self.put.info
    }

    fn is_ready(&self) -> bool {
        self.syncing.state.lock().is_complete()
    }

    fn answer(
        mut self: Box<Self>,
        exchange: &mut Exchange,
        _: &Session,
        context: &mut Context<'_>,
    ) {
        // Block route changes while deciding. A peer that lists the group under the next map then
        // sees every block acknowledged here. A block whose group has already moved is declined.
        let route = context.shared.hold_route();
        let told = self.syncing.state.lock().told.clone();
        let (space, tag) = (self.put.space, self.put.tag);
        for ((key, id), told) in iter::zip(&self.blocks, told) {
            match told {
                Some(Ok(())) if !route.owns(id, self.put.copies) => self.put.decline(*key, &route),
                Some(Ok(())) if !context.shared.may_acknowledge((space, id), tag, &route) => {
                    self.put.statuses[*key as usize] = KeyStatus::Unknown;
                }
                Some(result) => self.put.statuses[*key as usize] = status_of(result),
                None => self.put.statuses[*key as usize] = KeyStatus::Unknown,
            }
        }
        let epoch = self.put.declined_by.unwrap_or(route.epoch());
        drop(route);
        let info = self.put.info;
        let statuses = self.put.settle_duplicates();
        exchange.put_done(info, (&statuses, epoch), context);
    }
}

/// Maps a write result to a key status.
fn status_of(result: Result<(), NotDurable>) -> KeyStatus {
    match result {
        Ok(()) => KeyStatus::Stored,
        // The block may have reached the disk despite the error.
        Err(reason) if reason.is_unknown() => KeyStatus::Unknown,
        Err(reason) if reason.is_passing() => KeyStatus::Busy,
        Err(reason) if reason.is_full() => KeyStatus::Full,
        Err(_) => KeyStatus::Refused,
    }
}

#[cfg(test)]
mod tests {
    use holdfast_engine::{Engine, EngineConfig};
    use holdfast_tiers::TieredStore;
    use holdfast_wire::Kind;
    use mio::{Poll, Token};

    use super::*;
    use crate::admission::budget::Budget;
    use crate::connection::context::Scratch;
    use crate::rdma::DeviceContexts;
    use crate::server::inbox::Inbox;
    use crate::{Clock, Identity, NodeConfig};

    fn shared() -> Shared {
        let memory = Engine::new(EngineConfig {
            arena_bytes: 8 << 20,
            extent_bytes: 1 << 20,
            prefault: false,
            huge_pages: false,
            ..EngineConfig::default()
        });
        let identity = Identity {
            cluster: [7; 16],
            node: 3,
            incarnation: 1,
        };
        let store = TieredStore::in_memory(memory.expect("memory"));
        Shared::new(NodeConfig::new(identity), Clock::system(), store)
    }

    /// A put whose only block, named twice, arrived damaged.
    fn damaged() -> AdmittedPut {
        AdmittedPut {
            info: RequestInfo {
                kind: Kind::PutOffered,
                request: 1,
                started_us: 1_000_000,
                expires_ms: 61_000,
                message: None,
            },
            space: 9,
            copies: 1,
            durable: true,
            tag: 1,
            statuses: vec![KeyStatus::Corrupt, KeyStatus::Unknown],
            declined_by: None,
            duplicates: vec![(1, 0)],
            wanted: Vec::new(),
            charge: Charge::none(&Budget::new(1), &Budget::new(1)),
        }
    }

    #[test]
    fn a_put_that_leaves_no_block_to_sync_is_answered_at_once() {
        let (shared, poll) = (shared(), Poll::new().expect("a poller"));
        let inbox = Arc::new(Inbox::new(poll.registry()).expect("a waker"));
        let registry = poll.registry().try_clone().expect("a registry");
        let (mut device_contexts, mut scratch) =
            (DeviceContexts::new(registry, Token(1)), Scratch::default());
        let mut context = Context {
            shared: &shared,
            counters: &inbox.counters,
            inbox: &inbox,
            token: Token(20),
            scratch: &mut scratch,
            device_contexts: &mut device_contexts,
            now_us: 1_000_000,
            flow: holdfast_qos::Flow::REPAIR,
            quantum: crate::admission::scheduler::Quantum::FULL,
            work: crate::admission::cost::Work::default(),
            payload_bytes: 0,
            wait_percent_max: 100,
        };
        let mut exchange = Exchange::default();
        damaged().finish(&mut exchange, &mut context, &[], iter::empty());
        assert!(exchange.parked.is_empty(), "who would wake it?");
        assert!(!exchange.outgoing.is_empty());
        assert_eq!(inbox.counters.keys_corrupt_received.value(), 2);
    }
}
