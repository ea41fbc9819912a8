//! The exception tree of the native module. Each crate's errors map one to one to classes here.

use std::fmt::Display;

use holdfast_client::ClientError as NativeClientError;
use pyo3::exceptions::{PyException, PyValueError};
use pyo3::prelude::*;

macro_rules! exceptions {
    ($($name:ident($base:ident): $doc:literal;)+) => {
        $(pyo3::create_exception!(holdfast_native, $name, $base, $doc);)+
    };
}

exceptions! {
    NativeError(PyException): "Root of every error that the native module raises.";

    ClientError(NativeError): "The client rejected a call.";
    ClosedError(ClientError): "The client or the region is closed.";
    SegmentsError(ClientError): "The segments do not fit their regions or the call.";
    InFlightError(ClientError): "Too many calls or bytes are in flight; wait for earlier calls.";
    ForkedError(ClientError): "The client belongs to the process that this one was forked from.";

    NodeError(NativeError):
        "A data node could not do what was asked; the message says why and what to do.";

    RecordsError(NativeError): "Record batches are malformed.";
    RecordsTooLargeError(RecordsError): "A record batch expands beyond the limit.";

    RaftError(NativeError): "A RaftCore call was refused.";
    NotLeaderError(RaftError): "Only the leader can do this.";
    LeaderNotReadyError(RaftError): "The new leader has committed nothing in its term yet.";
    ProposalDroppedError(RaftError): "The proposal was not appended and has no effect.";
    ConfigurationChangeError(RaftError): "The membership change is impossible.";
    EntryTooLargeError(RaftError): "The entry is larger than the log takes.";
    ConfigurationChangePendingError(ConfigurationChangeError):
        "Another membership change is not finished.";
    RemovesLeaderError(ConfigurationChangeError):
        "The membership change would remove or demote the leader itself.";
    RaftMessageError(RaftError): "The bytes are not a Raft message for this member.";
    MemberOutdatedError(RaftError):
        "This member acknowledged entries that its log no longer holds.";
    RaftStateError(RaftError):
        "The state contradicts itself, or calls came in an impossible order.";
    RaftStoppedError(RaftError): "An assertion of the protocol failed.";
    RaftLogError(NativeError): "The log could not do what was asked.";
    RaftLogCorruptError(RaftLogError): "Synced records are missing or unreadable.";
    RaftLogInUseError(RaftLogError): "Another process holds the directory.";
    RaftLogSyncError(RaftLogError): "A sync failed; what is on disk is unknown.";
    RaftLogClosedError(RaftLogError): "The log was closed.";
}

/// Converts a client error into the matching Python exception.
pub fn raised(error: NativeClientError) -> PyErr {
    let text = error.to_string();
    match error {
        NativeClientError::Closed { .. } => ClosedError::new_err(text),
        NativeClientError::Forked { .. } => ForkedError::new_err(text),
        NativeClientError::Segments(_) => SegmentsError::new_err(text),
        NativeClientError::InFlight { .. } => InFlightError::new_err(text),
        NativeClientError::Config { .. }
        | NativeClientError::TooManyKeys { .. }
        | NativeClientError::WriteKey { .. }
        | NativeClientError::Map { .. }
        | NativeClientError::Ticket { .. } => PyValueError::new_err(text),
        NativeClientError::UnknownSpace(_)
        | NativeClientError::NotDone
        | NativeClientError::System { .. } => ClientError::new_err(text),
    }
}

pub fn node_error(error: holdfast_node::NodeError) -> PyErr {
    NodeError::new_err(error.to_string())
}

pub fn value_error(error: impl Display) -> PyErr {
    PyValueError::new_err(error.to_string())
}

/// Converts `bytes` into an array. Raises a `ValueError` that names `what` if the length is wrong.
pub fn exactly<const N: usize>(what: &str, bytes: &[u8]) -> PyResult<[u8; N]> {
    bytes.try_into().map_err(|_| {
        value_error(format!(
            "{what} has {} bytes, it must have {N}",
            bytes.len()
        ))
    })
}
