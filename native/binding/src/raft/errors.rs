//! Errors of the consensus crate as Python exceptions.

use holdfast_consensus::{CoreError, LogError};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::errors::{
    ConfigurationChangeError, ConfigurationChangePendingError, EntryTooLargeError,
    LeaderNotReadyError, MemberOutdatedError, NotLeaderError, ProposalDroppedError,
    RaftLogClosedError, RaftLogCorruptError, RaftLogError, RaftLogInUseError, RaftLogSyncError,
    RaftMessageError, RaftStateError, RaftStoppedError, RemovesLeaderError,
};

pub(super) fn core_error(error: CoreError) -> PyErr {
    let text = error.to_string();
    match error {
        CoreError::NotLeader { leader, .. } => not_leader(text, leader),
        CoreError::InvalidSetting { .. } => PyValueError::new_err(text),
        CoreError::EntryTooLarge { .. } => EntryTooLargeError::new_err(text),
        CoreError::LeaderNotReady { .. } => LeaderNotReadyError::new_err(text),
        CoreError::ProposalDropped { .. } => ProposalDroppedError::new_err(text),
        CoreError::ChangePending { .. } => ConfigurationChangePendingError::new_err(text),
        CoreError::RemovesLeader { .. } => RemovesLeaderError::new_err(text),
        CoreError::InvalidChange { .. } => ConfigurationChangeError::new_err(text),
        CoreError::Malformed { .. } | CoreError::WrongRecipient { .. } => {
            RaftMessageError::new_err(text)
        }
        CoreError::MemberOutdated { .. } => MemberOutdatedError::new_err(text),
        CoreError::InconsistentState { .. } | CoreError::OutOfOrder { .. } => {
            RaftStateError::new_err(text)
        }
        CoreError::Stopped { .. } => RaftStoppedError::new_err(text),
    }
}

pub(super) fn log_error(error: LogError) -> PyErr {
    let text = error.to_string();
    match error {
        LogError::Corrupt { .. } => RaftLogCorruptError::new_err(text),
        LogError::InUse { .. } => RaftLogInUseError::new_err(text),
        LogError::SyncFailed { .. } => RaftLogSyncError::new_err(text),
        LogError::Closed { .. } => RaftLogClosedError::new_err(text),
        LogError::Io { .. } | LogError::Misuse { .. } => RaftLogError::new_err(text),
    }
}

fn not_leader(text: String, leader: Option<u64>) -> PyErr {
    Python::attach(|py| {
        let raised = NotLeaderError::new_err(text);
        match raised.value(py).setattr("leader", leader) {
            Ok(()) => raised,
            Err(other) => other,
        }
    })
}
