//! Keeps blocks that were read from flash pinned while a client copies them from shared memory.

use std::collections::VecDeque;

use holdfast_engine::PinnedBlock;

use crate::admission::budget::Charge;
use crate::connection::context::Context;
use crate::connection::session::Session;

/// How long a block read from flash stays pinned for the caller to copy it from shared memory, in
/// milliseconds. If the slot is reused after that, a late copy fails its checksum.
const PIN_MS: u64 = 250;

/// Short-lived pins on blocks that were read from flash, which keep them in the arena while a
/// caller copies them from shared memory.
#[derive(Default)]
pub(crate) struct ReadPins {
    held: VecDeque<Held>,
}

struct Held {
    until_ms: u64,
    blocks: Vec<PinnedBlock>,
    _charge: Charge,
}

impl ReadPins {
    /// Keeps blocks pinned for `PIN_MS`.
    pub(crate) fn keep(&mut self, blocks: Vec<PinnedBlock>, charge: Charge, now_ms: u64) {
        self.held.push_back(Held {
            until_ms: now_ms + PIN_MS,
            blocks,
            _charge: charge,
        });
    }

    pub(crate) fn release_expired(&mut self, now_ms: u64, context: &Context<'_>) {
        while self
            .held
            .front()
            .is_some_and(|held| now_ms >= held.until_ms)
        {
            self.release_oldest(context);
        }
    }

    /// Releases the oldest pins until the connection's and tenant's budgets have room for `bytes`.
    pub(crate) fn make_room(&mut self, session: &Session, bytes: u64, context: &Context<'_>) {
        let has_capacity =
            || session.pins.has_capacity(bytes) && session.tenant.pins.has_capacity(bytes);
        while !has_capacity() && self.release_oldest(context) {}
    }

    fn release_oldest(&mut self, context: &Context<'_>) -> bool {
        let Some(held) = self.held.pop_front() else {
            return false;
        };
        context.shared.engine.memory().release_batch(held.blocks);
        true
    }

    /// Returns when the oldest pin expires, in monotonic milliseconds.
    pub(crate) fn until_ms(&self) -> Option<u64> {
        Some(self.held.front()?.until_ms)
    }
}
