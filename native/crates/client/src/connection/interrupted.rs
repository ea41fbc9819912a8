use holdfast_wire::KeyStatus;

use crate::ops::request::Request;

/// A request that lost its connection or queue pair before it had all its results.
pub(crate) struct Interrupted {
    pub node: u64,
    pub request: Request,
    /// Whether the keys without a result may be sent to the same node again.
    pub may_resend: bool,
    /// Whether the client closed the connection itself. If so, resending the request does not count
    /// against its limit of one resend.
    pub is_ours: bool,
    /// The status of the keys without a result, if they are not sent again.
    pub status: KeyStatus,
}

impl Interrupted {
    pub(crate) fn unsent(node: u64, request: Request) -> Self {
        Self {
            node,
            request,
            may_resend: false,
            is_ours: false,
            status: KeyStatus::Unreachable,
        }
    }
}
