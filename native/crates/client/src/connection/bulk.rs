//! Long payloads, which several connections can move at the same time on different threads.
//!
//! Moving them produces no events, and changes nothing outside the connection and the memory of
//! its requests. The connection's next ordinary turn finishes the requests.

use std::time::Instant;

use super::receiver::Step;
use super::{Connection, ConnectionFailure};

/// A payload is long while at least this many of its bytes are left.
pub(super) const BULK_BYTES_MIN: u64 = 128 << 10;

/// Whether a turn moves long payloads itself, or leaves them to [`Connection::move_bulk`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bulk {
    Move,
    Leave,
}

impl Bulk {
    /// Whether a turn stops before a payload with this many bytes left.
    pub(super) fn leaves(self, bytes: u64) -> bool {
        self == Self::Leave && bytes >= BULK_BYTES_MIN
    }
}

impl Connection {
    /// Returns the bytes of the long payloads that the socket is ready to move.
    pub(crate) fn bulk_bytes(&self) -> u64 {
        self.bulk_input() + self.bulk_output()
    }

    fn bulk_input(&self) -> u64 {
        let bytes = self.receiver.wanted_remaining();
        u64::from(self.readable && bytes >= BULK_BYTES_MIN) * bytes
    }

    fn bulk_output(&self) -> u64 {
        let bytes = self.sender.next_payload_bytes();
        u64::from(self.writable && bytes >= BULK_BYTES_MIN) * bytes
    }

    /// Moves about `budget` bytes of long payload in each direction.
    pub(crate) fn move_bulk(&mut self, budget: usize) -> Result<(), ConnectionFailure> {
        let mut left = if self.bulk_input() > 0 { budget } else { 0 };
        while left > 0
            && self.readable
            && self.receiver.wanted_remaining() > 0
            && let Step::Moved(bytes, more) = self.receiver.step(&self.stream, true, None)?
        {
            left = left.saturating_sub(bytes);
            self.note_read(bytes, more, Instant::now());
        }
        if self.bulk_output() > 0 {
            self.flush(budget, Bulk::Move)?;
        }
        Ok(())
    }
}
