//! The reasons for which a connection or its queue pair ends.

use std::io;

use holdfast_wire::{AnswerStatus, WireError};

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectionFailure {
    #[error("the node closed the connection")]
    Closed,
    #[error("the connection to the node failed: {0}")]
    Io(#[from] io::Error),
    #[error("the node sent an invalid frame: {0}")]
    Wire(#[from] WireError),
    #[error("protocol error: the node sent {0}")]
    Protocol(&'static str),
    #[error("the node refused the connection ({status:?}): {text}")]
    Refused { status: AnswerStatus, text: String },
    #[error("cannot map the node's shared memory: {0}")]
    View(io::Error),
    #[error("cannot map the node's shared memory safely: it is too small or not sealed")]
    UnsafeView,
    #[error("no handshake within {0} ms; check that the node is running and reachable")]
    Handshake(u32),
    #[error("the node stopped responding; it is skipped until it can be reached again")]
    Silent,
    #[error("cannot use RDMA: {0}")]
    Rdma(String),
    #[error("the client closed the connection to cancel a transfer")]
    MidPayload,
    #[error("the connection was replaced, or the node has moved or left the cluster")]
    Replaced,
    #[error("the client was closed")]
    ClientClosed,
}

impl ConnectionFailure {
    /// Whether the client closed the connection to cancel a transfer. This is not a failure, and
    /// the connection's other requests are resent.
    pub(crate) fn is_ours(&self) -> bool {
        matches!(self, Self::MidPayload)
    }

    /// Whether the client chose to close the connection, so that nothing is wrong with its path.
    pub(crate) fn is_deliberate(&self) -> bool {
        matches!(self, Self::MidPayload | Self::ClientClosed)
    }

    /// Whether the node is at fault. A closed connection is no fault: it may have been idle.
    pub(crate) fn blames_node(&self) -> bool {
        !self.is_deliberate() && !matches!(self, Self::Closed | Self::Io(_) | Self::Replaced)
    }

    /// Returns the failure to report for the queue pair of a connection that ends with `self`.
    pub(crate) fn for_queue_pair(&self) -> Self {
        match self {
            Self::MidPayload => Self::MidPayload,
            Self::ClientClosed => Self::ClientClosed,
            Self::Replaced => Self::Replaced,
            Self::Silent => Self::Silent,
            Self::Rdma(why) => Self::Rdma(why.clone()),
            other => Self::Rdma(other.to_string()),
        }
    }

    /// Whether shared memory is what failed, so that TCP is worth a try.
    pub(crate) fn of_shared_memory(&self) -> bool {
        matches!(self, Self::View(_) | Self::UnsafeView)
    }
}
