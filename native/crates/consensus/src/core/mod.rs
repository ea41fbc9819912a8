//! The pure Raft core: one member of one group.
//!
//! Invariants:
//! - At most one batch of effects is outstanding, and no input is accepted until it is confirmed.
//! - The applied index never moves back, never passes what was handed out, and never skips a
//!   configuration change that has not been applied.
//! - A core that has stopped stays stopped.

mod membership;
mod output;
mod recovery;
mod snapshots;

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

use raft::eraftpb::Entry;
use raft::{RawNode, ReadOnlyOption, Ready, StateRole};

use crate::election::ElectionTimeouts;
use crate::read_points::{READS_PENDING_MAX, ReadPoints};
use crate::window::LogWindow;
use crate::{
    Configuration, CoreConfig, CoreError, Envelope, MessageKind, Position, Progress, Recovered,
    Replication, Role, Status,
};

pub use snapshots::SNAPSHOT_DESCRIPTOR_BYTES_MAX;

/// One member's Raft state. It wraps TiKV's `raft` crate, with pre-vote and check-quorum enabled.
///
/// The core is deterministic: the same arguments and the same sequence of inputs give the same
/// effects. It refuses every input with [`CoreError::OutOfOrder`] between [`Self::ready`] and
/// [`Self::advance`], and with [`CoreError::Stopped`] after an assertion in `raft` has failed.
pub struct Core {
    config: CoreConfig,
    node: RawNode<LogWindow>,
    timeouts: ElectionTimeouts,
    reads: ReadPoints,
    /// The `Ready` that `ready` has returned and `advance` has not yet confirmed.
    outstanding: Option<Ready>,
    /// The highest index that the host was given to apply, as an entry or as a snapshot.
    handed_out: u64,
    /// Configuration entries handed out and not yet applied, in order.
    unapplied_changes: VecDeque<Entry>,
    stopped: Option<String>,
}

impl Core {
    /// Creates a member from its recovered log.
    ///
    /// `applied` is the index up to which the state machine is durable. It is at least
    /// `recovered.start.index`: 0 for an empty log, and [`crate::BOOTSTRAP_INDEX`] after bootstrap.
    /// `seed` determines the election timeouts and makes read contexts unique, so it must differ
    /// between members and between two starts of one member.
    ///
    /// # Errors
    /// [`CoreError::InvalidSetting`], or [`CoreError::InconsistentState`] if the log does not match
    /// the state machine, for example if entries after `applied` are missing.
    pub fn new(
        config: &CoreConfig,
        recovered: Recovered,
        applied: u64,
        seed: u64,
    ) -> Result<Self, CoreError> {
        config.validate()?;
        let node = recovery::start(config, recovered, applied)?;
        let mut timeouts = ElectionTimeouts::new(
            seed ^ config.member_id.wrapping_mul(0xd6e8_feb8_6659_fd93),
            config.election_ticks,
        );
        let nonce = timeouts.next_u64();
        let mut core = Self {
            config: config.clone(),
            node,
            timeouts,
            reads: ReadPoints::new(config.member_id, nonce),
            outstanding: None,
            handed_out: applied,
            unapplied_changes: VecDeque::new(),
            stopped: None,
        };
        core.follow_election_timeout();
        Ok(core)
    }

    /// Advances the member's logical clock by one tick.
    ///
    /// # Errors
    /// [`CoreError::OutOfOrder`], [`CoreError::Stopped`].
    pub fn tick(&mut self) -> Result<(), CoreError> {
        self.input(|core| {
            core.node.tick();
            core.leave_joint_configuration();
            Ok(())
        })
    }

    /// Handles a message from another member. Messages that Raft has no use for are ignored.
    ///
    /// # Errors
    /// [`CoreError::Malformed`], [`CoreError::WrongRecipient`]; [`CoreError::MemberOutdated`] if
    /// this member's log lacks entries that it once acknowledged; [`CoreError::OutOfOrder`],
    /// [`CoreError::Stopped`].
    pub fn step(&mut self, message: &[u8]) -> Result<(), CoreError> {
        let envelope = Envelope::decode(message)?;
        if envelope.to() != self.config.member_id {
            return Err(CoreError::WrongRecipient {
                member_id: self.config.member_id,
                to: envelope.to(),
            });
        }
        self.input(|core| {
            core.refuse_lost_log(&envelope)?;
            if envelope.kind() == MessageKind::ReadIndex && core.reads_are_full() {
                return Ok(());
            }
            match core.node.step(envelope.into_message()) {
                Ok(()) | Err(raft::Error::StepPeerNotFound | raft::Error::ProposalDropped) => {
                    Ok(())
                }
                Err(error) => Err(CoreError::malformed("message", error)),
            }
        })
    }

    /// Like [`Self::step`], for a leader that holds the leader lease. It answers a follower's
    /// request for a read point without contacting a quorum.
    ///
    /// # Errors
    /// The same as for [`Self::step`].
    pub fn step_leased(&mut self, message: &[u8]) -> Result<(), CoreError> {
        self.node.raft.read_only.option = ReadOnlyOption::LeaseBased;
        let outcome = self.step(message);
        self.node.raft.read_only.option = ReadOnlyOption::Safe;
        outcome
    }

    /// Appends one entry on the leader, and returns its index and term. The proposal has committed
    /// when [`Effects::committed`](crate::Effects::committed) has an entry with that index AND that
    /// term. If the entry at that index has another term, the proposal was lost.
    ///
    /// # Errors
    /// [`CoreError::NotLeader`], [`CoreError::EntryTooLarge`], [`CoreError::ProposalDropped`] (no
    /// effect); [`CoreError::OutOfOrder`], [`CoreError::Stopped`].
    pub fn propose(&mut self, context: Vec<u8>, data: Vec<u8>) -> Result<Position, CoreError> {
        self.refuse_large_entry(context.len() + data.len())?;
        self.input(|core| {
            core.require_leader()?;
            core.node
                .propose(context, data)
                .map_err(|error| core.dropped(&error))?;
            Ok(core.last_position())
        })
    }

    /// Requests a linearizable read point, which is valid for every read that is already waiting. A
    /// follower forwards the request to the leader. The answer arrives in `read_points` with the
    /// same context. After a lost message or a change of leader it never arrives, so the host must
    /// retry after a deadline.
    ///
    /// # Errors
    /// [`CoreError::NotLeader`] while no leader is known, [`CoreError::LeaderNotReady`],
    /// [`CoreError::ProposalDropped`] when too many reads wait; [`CoreError::OutOfOrder`],
    /// [`CoreError::Stopped`].
    pub fn read_index(&mut self, context: &[u8]) -> Result<(), CoreError> {
        self.refuse_large_entry(context.len())?;
        self.input(|core| {
            let raft = &core.node.raft;
            if raft.leader_id == raft::INVALID_ID {
                return Err(core.not_leader());
            }
            if raft.state == StateRole::Leader && !raft.commit_to_current_term() {
                return Err(CoreError::LeaderNotReady {
                    member_id: raft.id,
                    term: raft.term,
                });
            }
            if core.reads_are_full() {
                return Err(CoreError::ProposalDropped {
                    member_id: raft.id,
                    reason: format!("{READS_PENDING_MAX} reads are waiting for a quorum"),
                });
            }
            let wrapped = core.reads.wrap(context);
            core.node.read_index(wrapped);
            Ok(())
        })
    }

    /// Starts an election now, beginning with a pre-vote.
    ///
    /// # Errors
    /// [`CoreError::OutOfOrder`], [`CoreError::Stopped`].
    pub fn campaign(&mut self) -> Result<(), CoreError> {
        self.input(|core| {
            if core.node.raft.promotable() {
                core.node.campaign().map_err(|error| core.dropped(&error))?;
            }
            Ok(())
        })
    }

    /// Reports that a message to `member_id` was not delivered, so that the leader probes it again.
    ///
    /// # Errors
    /// [`CoreError::OutOfOrder`], [`CoreError::Stopped`].
    pub fn report_unreachable(&mut self, member_id: u64) -> Result<(), CoreError> {
        self.input(|core| {
            core.node.report_unreachable(member_id);
            Ok(())
        })
    }

    /// Returns the current status of this member.
    #[must_use]
    pub fn status(&self) -> Status {
        let raft = &self.node.raft;
        let window = raft.store();
        Status {
            member_id: raft.id,
            role: self.role(),
            leader: self.leader(),
            term: raft.term,
            commit: raft.raft_log.committed,
            applied: raft.raft_log.applied,
            first_index: window.start_index() + 1,
            last_index: raft.raft_log.last_index(),
            election_timeout_ticks: raft.randomized_election_timeout() as u64,
            configuration: self.configuration(),
            transferee: raft.lead_transferee,
            progress: self.progress(),
        }
    }

    /// Returns this member's Raft role.
    #[must_use]
    pub fn role(&self) -> Role {
        Role::from_raft(self.node.raft.state)
    }

    /// Returns the id of the leader, if this member knows one.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        known(self.node.raft.leader_id)
    }

    /// Returns this member's current term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.node.raft.term
    }

    /// Returns the index of the last entry that this member has applied.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.node.raft.raft_log.applied
    }

    /// Returns the group's membership as of the last configuration change that was applied here.
    #[must_use]
    pub fn configuration(&self) -> Configuration {
        Configuration::from_conf_state(&self.node.raft.prs().conf().to_conf_state())
    }

    fn progress(&self) -> Vec<Progress> {
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader {
            return Vec::new();
        }
        let mut progress: Vec<Progress> = raft
            .prs()
            .iter()
            .map(|(id, seen)| Progress {
                member_id: *id,
                matched: seen.matched,
                replication: match seen.state {
                    raft::ProgressState::Probe => Replication::Probe,
                    raft::ProgressState::Replicate => Replication::Replicate,
                    raft::ProgressState::Snapshot => Replication::Snapshot,
                },
                recently_active: seen.recent_active || *id == raft.id,
                learner: raft.prs().conf().learners().contains(id),
            })
            .collect();
        progress.sort_unstable_by_key(|seen| seen.member_id);
        progress
    }

    /// Runs `change`, and then restores the seeded election timeout. Fails if the core has stopped
    /// or effects are waiting for `advance`. A panic in the `raft` crate stops the core for good.
    fn input<T>(
        &mut self,
        change: impl FnOnce(&mut Self) -> Result<T, CoreError>,
    ) -> Result<T, CoreError> {
        if let Some(reason) = &self.stopped {
            return Err(CoreError::Stopped {
                reason: reason.clone(),
            });
        }
        if let Some(ready) = &self.outstanding {
            return Err(CoreError::OutOfOrder {
                reason: format!("effects {} wait for advance", ready.number()),
            });
        }
        self.unchecked_input(change)
    }

    fn unchecked_input<T>(
        &mut self,
        change: impl FnOnce(&mut Self) -> Result<T, CoreError>,
    ) -> Result<T, CoreError> {
        // A panic can leave the state half changed. Afterwards, only `status` reads it.
        match catch_unwind(AssertUnwindSafe(|| change(self))) {
            Ok(result) => {
                self.follow_election_timeout();
                result
            }
            Err(panic) => {
                let reason = panic_text(panic.as_ref());
                self.stopped = Some(reason.clone());
                Err(CoreError::Stopped { reason })
            }
        }
    }

    fn follow_election_timeout(&mut self) {
        let raft = &mut self.node.raft;
        let ticks = self.timeouts.ticks_in((raft.term, raft.state));
        raft.set_randomized_election_timeout(ticks);
    }

    /// Detects a wiped disk. A leader's heartbeat never has a commit index above what this member
    /// acknowledged, so a commit index beyond the log's end means that entries were lost. Without
    /// this check, an assertion in the `raft` crate would stop the member with no useful message.
    fn refuse_lost_log(&self, envelope: &Envelope) -> Result<(), CoreError> {
        let raft = &self.node.raft;
        let message = envelope.message();
        let last_index = raft.raft_log.last_index();
        if envelope.kind() == MessageKind::Heartbeat
            && message.term >= raft.term
            && message.commit > last_index
        {
            return Err(CoreError::MemberOutdated {
                member_id: raft.id,
                leader: message.from,
                acknowledged: message.commit,
                last_index,
            });
        }
        Ok(())
    }

    fn refuse_large_entry(&self, bytes: usize) -> Result<(), CoreError> {
        let bytes_max = self.config.entry_bytes_max as usize;
        if bytes > bytes_max {
            return Err(CoreError::EntryTooLarge { bytes, bytes_max });
        }
        Ok(())
    }

    fn reads_are_full(&self) -> bool {
        self.node.raft.pending_read_count() >= READS_PENDING_MAX
    }

    fn require_leader(&self) -> Result<(), CoreError> {
        if self.node.raft.state == StateRole::Leader {
            Ok(())
        } else {
            Err(self.not_leader())
        }
    }

    fn not_leader(&self) -> CoreError {
        CoreError::NotLeader {
            member_id: self.config.member_id,
            leader: self.leader(),
        }
    }

    fn dropped(&self, error: &raft::Error) -> CoreError {
        let raft = &self.node.raft;
        let reason = if let Some(transferee) = raft.lead_transferee {
            format!("leadership is being handed to member {transferee}")
        } else if raft.prs().get(raft.id).is_none() {
            "it is no longer a member".to_owned()
        } else if matches!(error, raft::Error::ProposalDropped) {
            format!(
                "{} uncommitted bytes are at the limit of {}",
                raft.uncommitted_size(),
                self.config.uncommitted_bytes_max
            )
        } else {
            error.to_string()
        };
        CoreError::ProposalDropped {
            member_id: raft.id,
            reason,
        }
    }

    fn last_position(&self) -> Position {
        Position {
            index: self.node.raft.raft_log.last_index(),
            term: self.node.raft.term,
        }
    }
}

impl std::fmt::Debug for Core {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Core")
            .field("status", &self.status())
            .field("stopped", &self.stopped)
            .finish_non_exhaustive()
    }
}

fn known(id: u64) -> Option<u64> {
    (id != raft::INVALID_ID).then_some(id)
}

pub(crate) fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    panic
        .downcast_ref::<String>()
        .cloned()
        .or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()))
        .unwrap_or_else(|| "no message".to_owned())
}
