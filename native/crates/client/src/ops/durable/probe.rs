//! The first phase of an attempt, which collects a key's records and decides reads.

use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_quorum::{KeyState, Poll, Rules, holders};
use holdfast_wire::{Content, KeyStatus, Stamp};

use super::key::{Asked, DurableKey, Phase};
use super::send::Outbox;
use crate::connection::pool::ConnectionPool;
use crate::ops::kind::OperationKind;
use crate::ops::operation::Running;
use crate::ops::request::RequestKind;
use crate::stripe::key::StripeKey;

/// How long a read that has a majority waits for the other holders. An unacknowledged write may be
/// on only some holders, so readers agree about it only if they get the responses of all.
const READ_GRACE: Duration = Duration::from_millis(50);

impl Running {
    /// Probes every usable holder of a key.
    pub(super) fn begin_attempt(
        &mut self,
        key: u32,
        stamp: Stamp,
        pool: &ConnectionPool,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        let map = Arc::clone(&self.map);
        let kind = match self.kind {
            OperationKind::Put | OperationKind::Delete => RequestKind::Prepare,
            _ => RequestKind::Probe,
        };
        let (owners, previous) = map.rows(&self.ids[key as usize], map.width);
        let found = holders(owners, previous, self.copies, |node| map.nodes[node].up);
        let state = self.durable_key(key);
        state.begin_phase(Phase::Probing, now);
        for holder in &found {
            let node = map.nodes[holder.node].id;
            let is_open = pool.usable(node);
            if is_open {
                outbox.push((node, kind, stamp, None), key);
            }
            state.asked.push(Asked {
                node,
                is_open,
                failure: (!is_open).then_some(KeyStatus::Unreachable),
                ..Asked::default()
            });
        }
        (state.stamp, state.holders) = (stamp, found);
    }

    /// Ends a key's probe once all holders have answered, or enough have and the rest are slow.
    pub(super) fn conclude_probe(&mut self, key: u32, outbox: &mut Outbox, now: Instant) {
        if self.durable_key(key).is_overtaken() {
            return self.fail_attempt(key);
        }
        if matches!(self.kind, OperationKind::Put | OperationKind::Delete) {
            return self.begin_write(key, outbox, now);
        }
        let (kind, rules, deadline) = (self.kind, self.durable_call().rules, self.deadline);
        let state = self.durable_key(key);
        let Some(block) = state.found(rules) else {
            if !state.is_open() {
                self.fail_attempt(key);
            }
            return;
        };
        if state.is_open() && !state.has_waited_to_read(rules, deadline, now) {
            return;
        }
        let holders = &state.holders;
        for holder in (Poll { rules, holders }).outdated() {
            outbox.hint(state.asked[holder].node, key);
        }
        state.begin_phase(Phase::Idle, now);
        match block {
            None => self.decide(key, KeyStatus::Miss),
            Some(_) if kind == OperationKind::Exists => self.decide(key, KeyStatus::Hit),
            Some(block) => self.begin_read(key, block),
        }
    }

    /// Hands a key to the ordinary read path.
    fn begin_read(&mut self, key: u32, block: Content) {
        let rules = self.durable_call().rules;
        let state = self.durable_key(key);
        let (holders, mut shards) = (&state.holders, Vec::new());
        for (at, content) in (Poll { rules, holders }).having(block) {
            // Read each shard from one holder only, because a duplicate does not help to decode.
            state.asked[at].is_source = rules.data == 0 || !shards.contains(&content.crc);
            shards.push(content.crc);
        }
        state.phase = Phase::Reading;
        self.keys[key as usize] = crate::ops::operation::KeyState::default();
        if let Some(stripes) = &mut self.stripes {
            stripes.keys[key as usize] = StripeKey::default();
        }
    }
}

impl DurableKey {
    /// Returns `Some(Some(block))` if the block is readable, `Some(None)` if it is absent, and
    /// `None` if the responses are inconclusive.
    fn found(&self, rules: Rules) -> Option<Option<Content>> {
        let holders = &self.holders;
        let poll = Poll { rules, holders };
        match poll.state() {
            _ if !poll.is_recent() => None,
            KeyState::Readable(block) if poll.is_conclusive() || poll.has_witness() => {
                Some(Some(block))
            }
            KeyState::Absent | KeyState::Incomplete(_) if poll.is_conclusive() => Some(None),
            _ => None,
        }
    }

    /// Whether a read may proceed without the outstanding responses. With responses from only a
    /// minority of holders, it first waits for half of its remaining time, because those holders
    /// and this client could all have the same outdated map.
    fn has_waited_to_read(&mut self, rules: Rules, deadline: Instant, now: Instant) -> bool {
        let holders = &self.holders;
        let poll = Poll { rules, holders };
        if poll.is_conclusive() && 2 * poll.unheard() < holders.len() {
            return now >= *self.ready_at.get_or_insert(now) + READ_GRACE;
        }
        let begun_at = self.begun_at.unwrap_or(now);
        now >= begun_at + deadline.saturating_duration_since(begun_at) / 2
    }
}
