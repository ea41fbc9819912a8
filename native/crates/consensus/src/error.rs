//! The errors of the Raft core and of the log, classified by how the caller should react.

use std::path::PathBuf;

/// A call on [`crate::Core`] that was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CoreError {
    /// A setting is out of its range.
    #[error("raft setting {setting} = {value} is out of range: {range}")]
    InvalidSetting {
        /// Name of the setting.
        setting: &'static str,
        /// The value that was given.
        value: u64,
        /// The allowed range.
        range: String,
    },
    /// Only the leader can do this.
    #[error("member {member_id} is not the leader; {}", describe_leader(.leader))]
    NotLeader {
        /// The id of the member that refused the call.
        member_id: u64,
        /// The id of the leader, if one is known.
        leader: Option<u64>,
    },
    /// The leader is new, and has not yet committed an entry in its term.
    #[error("leader {member_id} has committed nothing in term {term} yet; retry after a few ticks")]
    LeaderNotReady {
        /// The leader's id.
        member_id: u64,
        /// The leader's term.
        term: u64,
    },
    /// The proposal was not appended and has no effect.
    #[error("member {member_id} dropped the request without effect: {reason}; it may be retried")]
    ProposalDropped {
        /// The id of the member that dropped the proposal.
        member_id: u64,
        /// Why the proposal was dropped.
        reason: String,
    },
    /// One proposal is larger than the configuration allows.
    #[error("entry of {bytes} bytes exceeds the limit of {bytes_max}")]
    EntryTooLarge {
        /// The combined size of the context and the data.
        bytes: usize,
        /// The size limit of an entry.
        bytes_max: usize,
    },
    /// Another membership change is not finished.
    #[error("another configuration change is pending at index {index}; retry when it is applied")]
    ChangePending {
        /// The index that must be applied before the next change.
        index: u64,
    },
    /// The change would remove or demote the leader itself.
    #[error("the change removes leader {member_id}; transfer leadership first")]
    RemovesLeader {
        /// The leader's id.
        member_id: u64,
    },
    /// The membership change does not fit the configuration in force.
    #[error("configuration change refused: {reason}")]
    InvalidChange {
        /// Why the change is invalid.
        reason: String,
    },
    /// Received or stored bytes could not be decoded, or are invalid.
    #[error("malformed {what}: {reason}")]
    Malformed {
        /// What was being decoded, such as a message, entry, hard state or configuration.
        what: &'static str,
        /// What is wrong with the bytes.
        reason: String,
    },
    /// The message is addressed to another member.
    #[error("message for member {to} was given to member {member_id}")]
    WrongRecipient {
        /// The id of the member that received the message.
        member_id: u64,
        /// The id of the intended recipient.
        to: u64,
    },
    /// This member's log lacks entries that it once acknowledged to the leader.
    #[error(
        "leader {leader} counts entries up to {acknowledged} as stored by member {member_id}, \
         whose log \
         ends at {last_index}: its disk was wiped or replaced"
    )]
    MemberOutdated {
        /// The id of the member that lost the entries.
        member_id: u64,
        /// The leader's id.
        leader: u64,
        /// The index up to which the leader believes that the member stores the log.
        acknowledged: u64,
        /// The last index that the member's log really holds.
        last_index: u64,
    },
    /// The recovered state contradicts itself or what the host says it applied.
    #[error("recovered state does not fit: {reason}")]
    InconsistentState {
        /// Which parts contradict each other.
        reason: String,
    },
    /// The host called the core's methods in the wrong order, which is a bug in the host.
    #[error("call out of order: {reason}")]
    OutOfOrder {
        /// What was expected.
        reason: String,
    },
    /// An assertion inside the protocol failed; the member must restart from its log.
    #[error("raft stopped after a failed assertion ({reason}); restart this member from its log")]
    Stopped {
        /// The assertion's message.
        reason: String,
    },
}

impl CoreError {
    pub(crate) fn malformed(what: &'static str, reason: impl ToString) -> Self {
        let reason = reason.to_string();
        Self::Malformed { what, reason }
    }
}

fn describe_leader(leader: &Option<u64>) -> String {
    match leader {
        Some(id) => format!("ask member {id}"),
        None => "no leader is known yet, retry later".to_owned(),
    }
}

/// An error from a [`crate::DurableLog`].
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// Synced records are missing or unreadable.
    #[error("raft log {}: {reason}; do not start from it, let the member join again", .directory.display())]
    Corrupt {
        /// The log's directory.
        directory: PathBuf,
        /// A description of the damage.
        reason: String,
    },
    /// Another process holds the directory.
    #[error("raft log {} is in use by another process", .directory.display())]
    InUse {
        /// The log's directory.
        directory: PathBuf,
    },
    /// An I/O operation failed. No part of the batch was stored, so the write may be retried.
    #[error("raft log {}: {action} failed: {reason}", .directory.display())]
    Io {
        /// The log's directory.
        directory: PathBuf,
        /// The operation that failed.
        action: &'static str,
        /// The text of the underlying error.
        reason: String,
    },
    /// A sync failed: what is on disk is unknown and nothing more is written.
    #[error("raft log {}: sync failed ({reason}); restart the process and recover", .directory.display())]
    SyncFailed {
        /// The log's directory.
        directory: PathBuf,
        /// The text of the underlying error.
        reason: String,
    },
    /// The log was closed.
    #[error("raft log {} is closed", .directory.display())]
    Closed {
        /// The log's directory.
        directory: PathBuf,
    },
    /// The arguments are invalid or do not match the stored log, which is a bug in the host.
    #[error("raft log {}: {reason}", .directory.display())]
    Misuse {
        /// The log's directory.
        directory: PathBuf,
        /// What is wrong with the arguments.
        reason: String,
    },
}
