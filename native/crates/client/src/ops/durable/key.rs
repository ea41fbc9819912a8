//! The state of one durable key during an operation. This module does no I/O.
//!
//! Invariants:
//! - An attempt goes from `Probing` to `Writing` or `Reading`, and ends in `Idle`.
//! - `asked` has one entry for each of the attempt's `holders`. A response that is outstanding when
//!   its phase ends counts as timed out.
//! - A put that is interrupted while it is `Writing` has the status `Unknown`.

use std::time::Instant;

use holdfast_quorum::{Holder, Reply, Rules};
use holdfast_wire::{KeyStatus, ProbeAnswer, Stamp};

use crate::ops::kind::OperationKind;
use crate::ops::merge::Seen;
use crate::ops::request::RequestKind;

/// The phase of a key's current attempt.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Phase {
    /// Between two attempts.
    #[default]
    Idle,
    Probing,
    Writing,
    Reading,
}

/// The state of one holder (a current or previous owner) in the current attempt.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Asked {
    pub(super) node: u64,
    /// Whether a response from the holder is outstanding.
    pub(super) is_open: bool,
    /// The failure that has taken the holder out of this attempt.
    pub(super) failure: Option<KeyStatus>,
    /// Whether the holder has acknowledged the write.
    pub(super) is_written: bool,
    /// Whether the block may be read from this holder.
    pub(super) is_source: bool,
}

#[derive(Debug, Default)]
pub(super) struct DurableKey {
    pub(super) phase: Phase,
    /// The stamp of the current attempt. A read uses it only to match responses to the attempt.
    pub(super) stamp: Stamp,
    pub(super) holders: Vec<Holder>,
    /// The attempt's state for each entry of `holders`.
    pub(super) asked: Vec<Asked>,
    /// When the current phase began. `ready_at` is when it first had enough responses to end.
    pub(super) begun_at: Option<Instant>,
    pub(super) ready_at: Option<Instant>,
    /// The nodes that a phase stopped waiting for. `fail_skipped_nodes` empties this list.
    pub(super) skipped: Vec<u64>,
    /// Whether a node has promised a higher stamp to another writer.
    is_outbid: bool,
    /// The epoch of a newer cluster map that a node has reported, or 0.
    pub(super) awaited_epoch: u64,
    /// The digest that a put stores.
    pub(super) digest: u32,
    /// Whether the write must reach every owner that is up.
    pub(super) needs_witnesses: bool,
    /// The number of failed attempts. This field and those below persist across attempts.
    pub(super) failed_attempts: u8,
    /// The status with which the last attempt failed.
    last_failure: Option<KeyStatus>,
    /// Whether any holder has answered.
    was_heard: bool,
    /// Whether a probe has found a record that this call did not write.
    pub(super) has_seen_records: bool,
    /// Whether a probe has found a block.
    pub(super) was_found: bool,
    /// Whether this call may have stored payload.
    pub(super) has_stored: bool,
    /// Whether the key was given as [`crate::Keys::Garbage`], whose delete needs no quorum.
    pub(super) is_garbage: bool,
    /// The stamp given with [`crate::Keys::Seen`]. The delete is refused if the block is newer.
    pub(super) seen_stamp: Option<Stamp>,
}

impl DurableKey {
    pub(super) fn begin_phase(&mut self, phase: Phase, now: Instant) {
        for asked in self.asked.iter_mut().filter(|asked| asked.is_open) {
            (asked.is_open, asked.failure) = (false, Some(KeyStatus::TimedOut));
            self.skipped.push(asked.node);
        }
        (self.phase, self.begun_at, self.ready_at) = (phase, Some(now), None);
    }

    pub(super) fn end_attempt(&mut self, status: KeyStatus) {
        self.asked.clear();
        (self.phase, self.last_failure) = (Phase::Idle, Some(status));
        (self.is_outbid, self.needs_witnesses, self.awaited_epoch) = (false, false, 0);
    }

    pub(super) fn is_open(&self) -> bool {
        self.asked.iter().any(|asked| asked.is_open)
    }

    pub(super) fn open_holder(&self, node: u64) -> Option<usize> {
        (self.asked.iter()).position(|asked| asked.node == node && asked.is_open)
    }

    /// Stops waiting for nodes that are down.
    pub(super) fn give_up_on(&mut self, is_down: impl Fn(u64) -> bool) {
        for holder in 0..self.asked.len() {
            if self.asked[holder].is_open && is_down(self.asked[holder].node) {
                self.note_failure(holder, KeyStatus::Unreachable);
            }
        }
    }

    pub(super) fn note_failure(&mut self, holder: usize, status: KeyStatus) {
        let asked = &mut self.asked[holder];
        (asked.is_open, asked.failure) = (false, Some(status));
    }

    pub(super) fn note_probed(&mut self, holder: usize, answer: &ProbeAnswer, at: usize) {
        let entry = answer.entries[at];
        self.was_heard = true;
        if !entry.is_granted {
            self.is_outbid = true;
            return self.note_failure(holder, KeyStatus::Busy);
        }
        self.asked[holder].is_open = false;
        self.holders[holder].reply = Some(Reply {
            trust: answer.trust,
            record: entry.record,
        });
    }

    pub(super) fn note_written(&mut self, holder: usize, kind: RequestKind, status: KeyStatus) {
        use KeyStatus::{Hit, Miss, Present, Stored, Unknown};
        self.has_stored |= kind == RequestKind::Put && matches!(status, Stored | Unknown);
        if !matches!(status, Stored | Present | Hit | Miss) {
            return self.note_failure(holder, status);
        }
        let asked = &mut self.asked[holder];
        (asked.is_open, asked.is_written) = (false, true);
    }

    /// Whether the chunks might belong to different blocks: all holders have answered, but no
    /// record has a digest. A probe cannot detect such a mix. Only a failed decode reveals it.
    pub(super) fn may_be_unlike_chunks(&self) -> bool {
        let has_digest = |holder: &Holder| holder.content().is_some_and(|it| it.digest != 0);
        (self.holders.iter()).all(|holder| holder.reply.is_some() && !has_digest(holder))
    }

    fn owners(&self) -> impl Iterator<Item = (&Holder, &Asked)> {
        let all = self.holders.iter().zip(&self.asked);
        all.filter(|(holder, _)| holder.place.is_some())
    }

    pub(super) fn written(&self) -> usize {
        self.owners().filter(|(_, asked)| asked.is_written).count()
    }

    /// Returns the owners that are up and have not acknowledged the write. An owner that is down is
    /// omitted, because it repairs itself when it returns.
    pub(super) fn missed_owners(&self) -> impl Iterator<Item = u64> {
        let missed = (self.owners()).filter(|(holder, asked)| holder.is_up && !asked.is_written);
        missed.map(|(_, asked)| asked.node)
    }

    /// Whether enough owners satisfy `counts` for the write to be acknowledged.
    pub(super) fn is_enough(
        &self,
        (kind, rules): (OperationKind, Rules),
        counts: impl Fn(&Holder, &Asked) -> bool,
    ) -> bool {
        let quorum = match kind {
            // If there are fewer owners than the quorum, a delete succeeds once all acknowledge it.
            OperationKind::Delete => rules.write_quorum.min(self.owners().count()).max(1),
            _ => rules.write_quorum,
        };
        let misses_witness = |(holder, asked): (&Holder, _)| holder.is_up && !counts(holder, asked);
        self.owners()
            .filter(|(holder, asked)| counts(holder, asked))
            .count()
            >= quorum
            && !(self.needs_witnesses && self.owners().any(misses_witness))
    }

    pub(super) fn is_acknowledged(&self, kind: OperationKind, rules: Rules) -> bool {
        if self.is_garbage {
            return self.written() > 0 && self.missed_owners().next().is_none();
        }
        self.is_enough((kind, rules), |_, asked| asked.is_written)
    }

    /// Returns the status of a write that has been acknowledged.
    pub(super) fn success(&self, kind: OperationKind) -> KeyStatus {
        match kind {
            OperationKind::Put if self.has_stored => KeyStatus::Stored,
            OperationKind::Put => KeyStatus::Present,
            _ if self.was_found => KeyStatus::Hit,
            _ => KeyStatus::Miss,
        }
    }

    fn failures(&self) -> impl Iterator<Item = KeyStatus> {
        self.asked.iter().filter_map(|asked| asked.failure)
    }

    /// Whether the attempt must fail because of another writer's higher stamp or a newer map.
    pub(super) fn is_overtaken(&self) -> bool {
        self.is_outbid || self.awaited_epoch > 0
    }

    /// Whether the attempt met a transient obstacle, so that a retry may succeed.
    pub(super) fn is_contended(&self) -> bool {
        use KeyStatus::{Busy, NotOwner, Unknown};
        let passes = |status| matches!(status, Busy | NotOwner | Unknown);
        // A retry also helps if a witness is unresponsive: once it is marked down, the write no
        // longer needs it.
        self.failures().any(passes) || (self.needs_witnesses && self.misses_node_that_is_up())
    }

    pub(super) fn misses_node_that_is_up(&self) -> bool {
        let is_missed = |(holder, asked): (&Holder, &Asked)| {
            let failed = [KeyStatus::Unreachable, KeyStatus::TimedOut].map(Some);
            holder.is_up && failed.contains(&asked.failure)
        };
        self.holders.iter().zip(&self.asked).any(is_missed)
    }

    /// Whether so many owners refuse that no further attempt can succeed.
    pub(super) fn is_refused_for_good(&self, rules: Rules) -> bool {
        use KeyStatus::{Corrupt, Full, Refused};
        let refuses =
            |(_, asked): &(_, &Asked)| matches!(asked.failure, Some(Full | Refused | Corrupt));
        let spare = match self.needs_witnesses {
            true => 0,
            false => rules.owners - rules.write_quorum,
        };
        self.owners().filter(refuses).count() > spare
    }

    /// Returns the status of a failed attempt.
    pub(super) fn failure(&self, kind: OperationKind) -> KeyStatus {
        self.status_of(kind, self.failures())
    }

    /// Returns the key's status if the call ends now.
    pub(super) fn interrupted(&self, kind: OperationKind, ending: Option<KeyStatus>) -> KeyStatus {
        let is_writing = self.phase == Phase::Writing && kind == OperationKind::Put;
        match (self.last_failure, ending) {
            _ if is_writing => KeyStatus::Unknown,
            (Some(status), Some(KeyStatus::TimedOut) | None) => status,
            _ => self.status_of(kind, self.failures().chain(ending)),
        }
    }

    fn status_of(
        &self,
        kind: OperationKind,
        failures: impl Iterator<Item = KeyStatus>,
    ) -> KeyStatus {
        use KeyStatus::{Busy, Corrupt, Full, Refused, Unknown};
        let mut seen = Seen::default();
        failures.for_each(|status| seen.add(status));
        match kind {
            OperationKind::Put => match seen.put() {
                status @ (Full | Corrupt | Busy | Refused) => status,
                // Some nodes can be reached, but fewer than the quorum.
                _ if self.was_heard => Unknown,
                status => status,
            },
            OperationKind::Delete => seen.delete(),
            _ => seen.read(),
        }
    }
}
