//! Keeps blocks that were read from flash pinned while a client copies them from shared memory.

use std::collections::VecDeque;

use holdfast_engine::PinnedBlock;

use crate::admission::budget::Charge;
use crate::connection::Context;
use crate::connection::session::Session;

/// How long a caller has to copy a block from flash out of shared memory before its place may be
/// used for others, milliseconds. A copy that comes later does not match its checksum.
const PIN_MS: u64 = 250;

/// Blocks from flash whose places in shared memory a caller was told: nothing else keeps them
/// there.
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
    /// Keeps blocks for a moment.
    pub(crate) fn keep(&mut self, blocks: Vec<PinnedBlock>, charge: Charge, now_ms: u64) {
        self.held.push_back(Held {
            until_ms: now_ms + PIN_MS,
            blocks,
            _charge: charge,
        });
    }

    /// Lets go of those whose time is over.
    pub(crate) fn release_expired(&mut self, now_ms: u64, context: &Context<'_>) {
        while self
            .held
            .front()
            .is_some_and(|held| now_ms >= held.until_ms)
        {
            self.release_oldest(context);
        }
    }

    /// Lets go of the oldest until the connection's bounds have room for so many bytes.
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

    /// When the oldest is let go, monotonic milliseconds.
    pub(crate) fn until_ms(&self) -> Option<u64> {
        Some(self.held.front()?.until_ms)
    }
}
