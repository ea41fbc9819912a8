//! The second phase of a put or delete: it writes to the holders that promised its stamp.

use std::time::{Duration, Instant};

use holdfast_quorum::{Holder, Poll, Proposal, PutPlan, Step};
use holdfast_wire::{KeyStatus, Record};

use super::key::{Asked, DurableKey, Phase};
use super::send::Outbox;
use crate::numbered::Numbered;
use crate::ops::kind::OperationKind;
use crate::ops::operation::Running;
use crate::ops::request::RequestKind;

/// The minimum time that a phase waits for the remaining nodes after it has its quorum.
const WRITE_GRACE_MIN: Duration = Duration::from_millis(200);

impl Running {
    /// Sends a key's write once its probe allows it.
    pub(super) fn begin_write(&mut self, key: u32, outbox: &mut Outbox, now: Instant) {
        let (kind, rules) = (self.kind, self.durable_call().rules);
        let state = self.durable_key(key);
        if state.is_garbage {
            let is_heard = state.holders.iter().any(|holder| holder.reply.is_some());
            return match state.is_open() && !(is_heard && state.has_waited_to_write(now)) {
                true => (),
                false => self.begin_delete(key, outbox, now),
            };
        }
        let holders = &state.holders;
        let poll = Poll { rules, holders };
        let may_write = poll.may_write();
        let is_first = state.is_first_put(kind);
        state.needs_witnesses = may_write && rules.must_reach_witnesses(is_first);
        let takes_part = |holder: &Holder, _: &Asked| holder.reply.is_some();
        let is_enough = may_write && state.is_enough((kind, rules), takes_part);
        if state.is_open() && !(is_enough && state.has_waited_to_write(now)) {
            return;
        }
        match kind {
            _ if !may_write => self.fail_attempt(key),
            OperationKind::Put => self.begin_put(key, outbox, now),
            _ => self.begin_delete(key, outbox, now),
        }
    }

    /// Sends a key's delete even if it cannot reach a quorum, because repair propagates it.
    fn begin_delete(&mut self, key: u32, outbox: &mut Outbox, now: Instant) {
        let rules = self.durable_call().rules;
        let state = self.durable_key(key);
        let holders = &state.holders;
        let newest = (Poll { rules, holders }).newest();
        let is_newer = state.seen_stamp.is_some_and(|seen| newest.stamp > seen);
        if is_newer && newest.content.is_some() {
            return self.decide(key, KeyStatus::Refused);
        }
        state.was_found |= newest.content.is_some();
        state.begin_phase(Phase::Writing, now);
        for (holder, asked) in state.holders.iter().zip(&mut state.asked) {
            if holder.reply.is_some() {
                asked.is_open = true;
                outbox.push((asked.node, RequestKind::Delete, state.stamp, None), key);
            }
        }
    }

    fn begin_put(&mut self, key: u32, outbox: &mut Outbox, now: Instant) {
        let sums = self.checksums.iter().skip(key as usize);
        let sums: Vec<u32> = sums.step_by(self.ids.len()).copied().collect();
        let call = self.durable_call();
        let (rules, state) = (call.rules, &mut call.keys[key as usize]);
        let (holders, sums) = (&state.holders, &sums);
        let (digest, steps) = match (Poll { rules, holders }).plan_put(&Proposal {
            digest: call.digests[key as usize],
            checksums: sums,
        }) {
            PutPlan::Refuse => return self.decide(key, KeyStatus::Refused),
            PutPlan::Wait if state.is_open() => return,
            PutPlan::Wait => return self.fail_attempt(key),
            PutPlan::Write { digest, steps } => (digest, steps),
        };
        state.note_refusals(&steps, &call.rooms);
        let takes_part =
            |holder: &Holder, it: &Asked| holder.reply.is_some() && it.failure.is_none();
        match state.is_enough((OperationKind::Put, rules), takes_part) {
            false if state.is_open() => return,
            false => return self.fail_attempt(key),
            true => state.begin_phase(Phase::Writing, now),
        }
        state.digest = digest;
        for (holder, step) in steps {
            let asked = &mut state.asked[holder];
            let (kind, slot) = match step {
                _ if asked.failure.is_some() => continue,
                Step::Confirm => (RequestKind::Confirm, None),
                Step::Store(shard) => {
                    (call.rooms.entry(asked.node)).and_modify(|(blocks, _)| *blocks -= 1);
                    (RequestKind::Put, (rules.data > 0).then_some(shard as u8))
                }
            };
            asked.is_open = true;
            outbox.push((asked.node, kind, state.stamp, slot), key);
        }
    }

    /// Ends a key's write once all holders have answered, or enough have and the rest are slow.
    pub(super) fn conclude_write(&mut self, key: u32, outbox: &mut Outbox, now: Instant) {
        let (kind, rules) = (self.kind, self.durable_call().rules);
        let state = self.durable_key(key);
        let is_acknowledged = state.is_acknowledged(kind, rules);
        if state.is_open() && !(is_acknowledged && state.has_waited_to_write(now)) {
            return;
        }
        if is_acknowledged {
            let status = state.success(kind);
            if let Some(writer) = state.asked.iter().find(|asked| asked.is_written) {
                for absent in state.missed_owners() {
                    outbox.report_missed(writer.node, absent, key);
                }
            }
            state.begin_phase(Phase::Idle, now);
            self.decide(key, status);
        } else {
            self.fail_attempt(key);
        }
    }
}

impl DurableKey {
    /// Whether a put has found no record but those of its own earlier attempts.
    fn is_first_put(&mut self, kind: OperationKind) -> bool {
        let mut records = self.holders.iter().filter_map(|it| Some(it.reply?.record));
        let is_own = |record: Record| {
            self.has_stored && record.content.is_some_and(|it| it.digest == self.digest)
        };
        self.has_seen_records |= records.any(|it| it != Record::default() && !is_own(it));
        kind == OperationKind::Put && !self.has_seen_records
    }

    /// Excludes from a put the owners that have no room.
    fn note_refusals(&mut self, steps: &[(usize, Step)], rooms: &Numbered<u64, (u32, KeyStatus)>) {
        for (holder, _) in steps.iter().filter(|(_, step)| *step != Step::Confirm) {
            let asked = &mut self.asked[*holder];
            let room = rooms.get(&asked.node).filter(|(blocks, _)| *blocks == 0);
            asked.failure = room.map(|(_, refusal)| *refusal);
        }
    }

    /// Whether a phase that has its quorum may stop waiting for the other nodes. The extra wait
    /// equals the time that reaching the quorum took, but is at least `WRITE_GRACE_MIN`.
    fn has_waited_to_write(&mut self, now: Instant) -> bool {
        let ready_at = *self.ready_at.get_or_insert(now);
        let taken = ready_at - self.begun_at.unwrap_or(ready_at);
        now >= ready_at + taken.max(WRITE_GRACE_MIN)
    }
}
