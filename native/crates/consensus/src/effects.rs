//! What the host must do after it gave the core some input.

use crate::{Compaction, EntryRecord, Envelope, HardStateRecord, Position};

/// A member's role in the Raft protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Runs a pre-vote, to learn whether it could win an election.
    PreCandidate,
    /// Asks for votes.
    Candidate,
    /// Accepts proposals and replicates the log.
    Leader,
}

impl Role {
    /// Returns the role's name in lower case.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre_candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        }
    }

    pub(crate) fn from_raft(state: raft::StateRole) -> Self {
        match state {
            raft::StateRole::Follower => Self::Follower,
            raft::StateRole::PreCandidate => Self::PreCandidate,
            raft::StateRole::Candidate => Self::Candidate,
            raft::StateRole::Leader => Self::Leader,
        }
    }
}

/// A member's role and its leader. This state is never persisted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SoftState {
    /// The member's role.
    pub role: Role,
    /// The id of the leader, if the member knows one.
    pub leader: Option<u64>,
}

/// What a committed entry is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryKind {
    /// A command for the state machine. An entry without data and context is the no-op that a new
    /// leader appends, which only advances the applied index.
    Normal,
    /// A membership change: must also be given to [`crate::Core::apply_configuration_change`].
    Configuration,
}

/// One entry to apply.
#[derive(Debug, Clone, PartialEq)]
pub struct CommittedEntry {
    /// Index and term; compare both with what `propose` returned.
    pub position: Position,
    /// Whether the entry is a command or a membership change.
    pub kind: EntryKind,
    /// The context that was proposed with the entry.
    pub context: Vec<u8>,
    /// The data that was proposed.
    pub data: Vec<u8>,
}

/// A snapshot to install.
#[derive(Debug, Clone, PartialEq)]
pub struct Snapshot {
    /// The index, term and configuration of the state machine once the snapshot is installed.
    pub start: Compaction,
    /// The descriptor that the leader's host provided: where to fetch the state machine's copy.
    pub data: Vec<u8>,
}

/// A read that may be served once `index` is applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadPoint {
    /// The context that was passed to `read_index`.
    pub context: Vec<u8>,
    /// Every entry that was committed when the read was requested is at or below this index.
    pub index: u64,
}

/// A request for a snapshot, for a member that needs entries which were compacted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotWanted {
    /// The member that needs the snapshot.
    pub member_id: u64,
    /// The lowest snapshot index that lets the member catch up.
    pub index: u64,
}

/// The work that the host must do before it calls [`crate::Core::advance`].
#[derive(Debug, Clone, PartialEq)]
pub struct Effects {
    /// The number that the host passes to `advance` when it is done.
    pub number: u64,
    /// The hard state, if it has changed. It must be persisted together with `entries`.
    pub hard_state: Option<HardStateRecord>,
    /// The entries to append. If an entry's index is already in the log, the log is first truncated
    /// at that index.
    pub entries: Vec<EntryRecord>,
    /// Whether the host must sync the log before it sends `messages_after_persist` and calls
    /// `advance`. It is false if only the commit index changed.
    pub must_sync: bool,
    /// A snapshot to install BEFORE `entries`: first durably in the state machine, and then in the
    /// log, which it replaces. It supersedes all committed entries that are not yet applied.
    ///
    /// The state machine stores `start` and the content in one transaction. After a crash between
    /// the two steps, its applied index is `start.index` and the log ends earlier. The host then
    /// calls [`crate::DurableLog::install_snapshot`] before it starts a core. If the state machine
    /// is ahead of the log at any other index, the log has lost synced entries.
    pub snapshot: Option<Snapshot>,
    /// Messages that may be sent before anything is persisted. These are a leader's appends, so
    /// that the leader and its followers write to their disks in parallel.
    pub messages: Vec<Envelope>,
    /// Votes and acknowledgements that the host must send only AFTER it has persisted `hard_state`
    /// and `entries`. If it sent them first and lost that state in a crash, the group could elect
    /// two leaders or lose a committed entry.
    pub messages_after_persist: Vec<Envelope>,
    /// The entries to apply, in order and once each. They are persisted here and on a quorum.
    pub committed: Vec<CommittedEntry>,
    /// The answers to earlier calls of `read_index`.
    pub read_points: Vec<ReadPoint>,
    /// The role and the leader, if either has changed. After the loss of leadership, the outcome of
    /// uncommitted proposals is unknown: they may still commit.
    pub soft_state: Option<SoftState>,
    /// Members that need a snapshot. The request repeats until the host calls `provide_snapshot`.
    pub snapshots_wanted: Vec<SnapshotWanted>,
}
