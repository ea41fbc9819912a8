//! Operations on durable spaces. This module runs the protocol whose rules are in
//! `holdfast_quorum`.
//!
//! Each key goes through its own *attempts*. An attempt probes the key's holders. It then writes to
//! them, or passes the key to the ordinary read path with the nodes that have the newest block. An
//! attempt that fails for a transient reason is followed by another with a new stamp.

pub(crate) mod call;
mod digest;
mod key;
mod probe;
mod send;
mod write;

use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_wire::{KeyStatus, Stamp};

use call::DurableCall;
pub(crate) use digest::digests;
use key::{DurableKey, Phase};
use send::Outbox;

use crate::cluster::view::ClusterView;
use crate::connection::pool::ConnectionPool;
use crate::ops::batches::Target;
use crate::ops::kind::OperationKind;
use crate::ops::operation::Running;
use crate::ops::request::{Request, RequestKind, status_of_refusal};

/// How often an operation checks whether to continue without nodes that have not responded.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// A node that calls have skipped for this long is marked as failed until its next handshake.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// The most attempts that may fail because a node is unreachable although the map lists it as up.
/// This many attempts take about 1 s.
const UNREACHABLE_ATTEMPTS_MAX: u8 = 12;
/// The limit on attempts in which a get finds the block but then fails to read it.
const READ_ATTEMPTS_MAX: u8 = 8;

/// Runs the attempts of durable operations, and issues their stamps.
#[derive(Default)]
pub(crate) struct DurableCoordinator {
    /// The highest stamp that this client has used or seen.
    last_stamp: Stamp,
}

impl DurableCoordinator {
    pub(crate) fn record_response(&mut self, request: &Request) {
        if let Some(probed) = &request.probed {
            self.last_stamp = self.last_stamp.max(probed.highest);
        }
    }

    /// Returns a stamp above all that this client has used or seen in this epoch. The stamp is
    /// based on the clock, which makes it likely, but not certain, that no node has a higher one.
    ///
    /// The clock is capped at `latest_s`, the ticket's expiry. A stamp far in the future would
    /// force later writers to use a still higher one, which nodes refuse from writers without the
    /// delete right.
    fn next_stamp(&mut self, epoch: u64, latest_s: u64) -> Stamp {
        let mut by_clock = Stamp::now(epoch);
        by_clock.counter = (by_clock.counter).min(latest_s.saturating_mul(Stamp::COUNTS_PER_S));
        let last = Some(self.last_stamp).filter(|last| last.epoch == by_clock.epoch);
        self.last_stamp = by_clock.max(last.unwrap_or_default().next());
        self.last_stamp
    }

    /// Takes keys one step further. Returns the batches to send, and the keys that are ready for
    /// the ordinary read path.
    pub(crate) fn advance(
        &mut self,
        running: &mut Running,
        keys: Vec<u32>,
        cluster: &ClusterView,
        pool: &mut ConnectionPool,
    ) -> (Vec<(Target, Vec<u32>)>, Vec<u32>) {
        let (mut outbox, now) = (Outbox::default(), Instant::now());
        // The attempts that begin in one step share a stamp.
        let (mut stamp, mut reading) = (None, Vec::new());
        for key in keys {
            if running.keys[key as usize].decided {
                continue;
            }
            if running.durable_key(key).phase == Phase::Idle {
                if let Some(map) = cluster.map().filter(|it| it.epoch > running.map.epoch) {
                    running.map = Arc::clone(map);
                }
                let stamp = *stamp.get_or_insert_with(|| {
                    let space = cluster.space(running.space);
                    let latest_s = space.map_or(u64::MAX, |it| it.expires_at_s);
                    self.next_stamp(running.map.epoch, latest_s)
                });
                running.begin_attempt(key, stamp, pool, &mut outbox, now);
            }
            if running.durable_key(key).phase == Phase::Probing {
                running.conclude_probe(key, &mut outbox, now);
            }
            if running.durable_key(key).phase == Phase::Writing {
                running.conclude_write(key, &mut outbox, now);
            }
            if running.durable_key(key).phase == Phase::Reading {
                reading.push(key);
            }
        }
        (outbox.finish(running, pool), reading)
    }
}

impl Running {
    /// Returns the keys that wait for responses, and stops waiting for nodes that are now down.
    pub(crate) fn waiting_keys(&mut self, pool: &ConnectionPool) -> Vec<u32> {
        let mut keys = self.undecided_keys();
        keys.retain(|key| {
            let state = self.durable_key(*key);
            let is_waiting = matches!(state.phase, Phase::Probing | Phase::Writing);
            if is_waiting {
                state.give_up_on(|node| !pool.is_up(node));
            }
            is_waiting
        });
        keys
    }

    /// Marks the nodes that these keys skipped as failed, if unresponsive for `SILENCE_MAX`.
    pub(crate) fn fail_skipped_nodes(
        &mut self,
        keys: &[u32],
        pool: &mut ConnectionPool,
        now: Instant,
    ) {
        let mut skipped = Vec::new();
        for key in keys {
            skipped.append(&mut self.durable_key(*key).skipped);
        }
        skipped.sort_unstable();
        skipped.dedup();
        for node in skipped {
            if pool.record_silence(node, Duration::ZERO, now) >= SILENCE_MAX {
                pool.fail_silent_node(node, now);
            }
        }
    }

    fn durable_call(&mut self) -> &mut DurableCall {
        self.durable.as_mut().expect("a call on a durable space")
    }

    fn durable_key(&mut self, key: u32) -> &mut DurableKey {
        &mut self.durable_call().keys[key as usize]
    }

    /// Records a node's response to a probe or a write. Returns whether the key's current attempt
    /// was waiting for it.
    pub(crate) fn note_durable(
        &mut self,
        (node, request): (u64, &Request),
        at: usize,
        status: KeyStatus,
    ) -> bool {
        if let Some(probed) = request.probed.as_ref().filter(|_| at == 0) {
            let room = (probed.free_blocks, status_of_refusal(probed.refusal));
            self.durable_call().rooms.insert(node, room);
        }
        let key = request.keys[at];
        let state = self.durable_key(key);
        let is_probe = matches!(request.kind, RequestKind::Probe | RequestKind::Prepare);
        let phase = if is_probe {
            Phase::Probing
        } else {
            Phase::Writing
        };
        let holder = state.open_holder(node);
        let is_current = (state.phase, state.stamp) == (phase, request.stamp);
        let Some(holder) = holder.filter(|_| is_current) else {
            return false;
        };
        match (&request.probed, is_probe) {
            (Some(probed), _) => state.note_probed(holder, probed, at),
            (None, true) => state.note_failure(holder, status),
            (None, false) => state.note_written(holder, request.kind, status),
        }
        if status == KeyStatus::NotOwner && request.response_epoch > request.map_epoch {
            state.awaited_epoch = request.response_epoch;
        }
        true
    }

    /// Ends a failed attempt, and defers the key for another attempt if one could succeed.
    fn fail_attempt(&mut self, key: u32) {
        let (kind, rules) = (self.kind, self.durable_call().rules);
        let state = self.durable_key(key);
        let status = state.failure(kind);
        let is_worth_another = !state.is_refused_for_good(rules)
            && (state.is_contended() || {
                state.failed_attempts += 1;
                state.misses_node_that_is_up() && state.failed_attempts < UNREACHABLE_ATTEMPTS_MAX
            });
        let awaited_epoch = state.awaited_epoch;
        state.end_attempt(status);
        if is_worth_another && self.ending.is_none() {
            self.keys[key as usize].awaits_map = awaited_epoch > 0;
            self.awaited_epoch = self.awaited_epoch.max(awaited_epoch);
            self.deferred.push(key);
        } else {
            self.decide(key, status);
        }
    }

    /// Returns a durable key's status if it ends now, or `None` while it is on the read path.
    pub(crate) fn durable_status(&self, key: u32) -> Option<KeyStatus> {
        let call = self.durable.as_ref()?;
        let state = &call.keys[key as usize];
        match state.phase {
            Phase::Reading => None,
            Phase::Writing if state.is_acknowledged(self.kind, call.rules) => {
                Some(state.success(self.kind))
            }
            _ => Some(state.interrupted(self.kind, self.ending)),
        }
    }

    /// Checks a key's status before it becomes final. If a get's probe found the block but the read
    /// failed, this schedules another attempt and returns `None`, instead of reporting a miss.
    pub(crate) fn check_durable_read(&mut self, key: u32, status: KeyStatus) -> Option<KeyStatus> {
        let is_open = (self.stripes.as_ref()).is_some_and(|it| it.keys[key as usize].is_open());
        let (kind, ending) = (self.kind, self.ending);
        let state = self.durable_key(key);
        if kind != OperationKind::Get || state.phase != Phase::Reading || status == KeyStatus::Hit {
            return Some(status);
        }
        state.failed_attempts += 1;
        let is_last = state.failed_attempts >= READ_ATTEMPTS_MAX;
        let status = match status {
            KeyStatus::Miss if is_last && state.may_be_unlike_chunks() => status,
            KeyStatus::Miss => ending.unwrap_or(KeyStatus::Busy),
            other => other,
        };
        // Do not retry while a chunk is in flight: the next attempt would reuse its memory.
        if is_open || ending.is_some() || is_last {
            return Some(status);
        }
        state.end_attempt(status);
        self.deferred.push(key);
        None
    }

    /// Whether a durable put has left a block on fewer nodes than it has owners.
    pub(crate) fn lacks_owners(&self, key: usize) -> bool {
        let lacks = |call: &DurableCall| (1..call.rules.owners).contains(&call.keys[key].written());
        self.durable.as_deref().is_some_and(lacks)
    }
}
