//! Lets another thread schedule a turn of a connection.

use std::sync::Arc;

use mio::Token;

use crate::server::inbox::Inbox;

/// A handle with which another thread schedules a turn for a connection.
#[derive(Clone)]
pub(crate) struct Wakeup {
    inbox: Arc<Inbox>,
    token: Token,
}

impl Wakeup {
    pub(crate) fn new(inbox: &Arc<Inbox>, token: Token) -> Self {
        Self {
            inbox: Arc::clone(inbox),
            token,
        }
    }

    /// Schedules a turn for the connection, if it is still open.
    pub(crate) fn wake(&self) {
        self.inbox.wake_connection(self.token);
    }
}
