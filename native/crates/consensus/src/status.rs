//! The status that a member reports about itself and its followers.

use crate::{Configuration, Role};

/// How the leader currently replicates its log to one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replication {
    /// The leader sends one message per heartbeat to find the last entry on which the logs agree.
    Probe,
    /// The leader streams entries without waiting for each acknowledgement.
    Replicate,
    /// The leader waits for the member to receive a snapshot.
    Snapshot,
}

impl Replication {
    /// Returns the state's name in lower case.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Probe => "probe",
            Self::Replicate => "replicate",
            Self::Snapshot => "snapshot",
        }
    }
}

/// One member's replication progress, as its leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    /// The member's id.
    pub member_id: u64,
    /// The highest index that the member is known to have persisted.
    pub matched: u64,
    /// How the leader replicates to the member.
    pub replication: Replication,
    /// Whether the leader has heard from the member within the last election timeout.
    pub recently_active: bool,
    /// Whether the member is a learner, which does not vote.
    pub learner: bool,
}

/// A member's Raft state at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// The member's id.
    pub member_id: u64,
    /// The member's role.
    pub role: Role,
    /// The id of the leader, if the member knows one.
    pub leader: Option<u64>,
    /// The member's current term.
    pub term: u64,
    /// Committed index.
    pub commit: u64,
    /// Applied index.
    pub applied: u64,
    /// The lowest log index that is kept in memory.
    pub first_index: u64,
    /// The index of the last entry in the log.
    pub last_index: u64,
    /// The number of ticks without a leader after which the member starts an election.
    pub election_timeout_ticks: u64,
    /// Who belongs to the group.
    pub configuration: Configuration,
    /// The member to which leadership is being transferred, if any.
    pub transferee: Option<u64>,
    /// The progress of every member, sorted by id. It is empty unless this member is the leader.
    pub progress: Vec<Progress>,
}
