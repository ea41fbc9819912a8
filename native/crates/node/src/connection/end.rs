//! Why a connection ends.

use std::io;

use holdfast_wire::{AnswerStatus, WireError};

use crate::admission::caller::Denied;

#[derive(Debug)]
pub(crate) enum End {
    /// The peer has disconnected or the stream is broken, so no `Goodbye` is sent.
    Gone,
    /// The peer did not read a response in time, so the connection is reset.
    SlowReader,
    /// The connection closes with a `Goodbye` frame that carries this error.
    Goodbye(Denied),
    /// A response that is already queued tells the peer why the connection closes.
    Refused,
}

impl From<WireError> for End {
    fn from(error: WireError) -> Self {
        Self::Goodbye(Denied::new(error.status(), error.to_string()))
    }
}

impl From<Denied> for End {
    fn from(denied: Denied) -> Self {
        Self::Goodbye(denied)
    }
}

impl From<io::Error> for End {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData => {
                Denied::new(AnswerStatus::Malformed, error.to_string()).into()
            }
            _ => Self::Gone,
        }
    }
}
