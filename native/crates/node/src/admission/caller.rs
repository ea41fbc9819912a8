//! Who calls, and the refusal that a caller can get.

use holdfast_wire::AnswerStatus;

/// The status and error message with which a whole request is refused.
#[derive(Debug)]
pub(crate) struct Denied {
    pub(crate) status: AnswerStatus,
    pub(crate) text: String,
}

impl Denied {
    pub(crate) fn new(status: AnswerStatus, text: impl Into<String>) -> Self {
        Self {
            status,
            text: text.into(),
        }
    }
}

/// The authenticated identity of a connection's peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    Tenant(u32),
    Node(u64),
}
