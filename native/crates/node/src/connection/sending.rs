//! Writes a connection's queued responses to its socket.

use super::{Connection, Phase};
use crate::connection::context::Context;
use crate::connection::end::End;

/// The most payload bytes passed to the kernel in one call (measured in docs/decisions/0011).
const WRITE_BYTES: usize = 1 << 20;

impl Connection {
    /// Returns whether the kernel still refers to blocks that were sent.
    pub(super) fn is_referenced(&self) -> bool {
        self.exchange.outgoing.referenced_expires_ms().is_some()
    }

    /// Aborts the zero-copy sends of a closing connection. Returns true if the kernel still refers
    /// to its blocks; the caller must then keep it until [`Connection::is_still_sending`] is false.
    pub(crate) fn abort_sends(&mut self) -> bool {
        if !self.is_still_sending() {
            return false;
        }
        self.exchange.outgoing.abort(&self.stream);
        self.exchange.drop_requests();
        self.drop_deferred(|_| true);
        (self.receiving, self.phase) = (None, Phase::Closing(0));
        self.is_still_sending()
    }

    /// Unpins the blocks that the kernel has released, and returns whether it refers to others.
    pub(crate) fn is_still_sending(&mut self) -> bool {
        (self.exchange.outgoing).take_released(&self.stream, &mut Vec::new());
        self.is_referenced()
    }

    pub(super) fn send(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        if self.is_referenced() {
            let released = &mut context.scratch.released;
            self.exchange.outgoing.take_released(&self.stream, released);
            context
                .shared
                .engine
                .memory()
                .release_batch(released.drain(..));
        }
        let mut share = context.quantum.bytes.min(context.quantum.link_send_bytes);
        while share > 0 && self.writable && !self.exchange.outgoing.is_empty() {
            let scratch = &mut *context.scratch;
            let written = self.exchange.outgoing.write(
                &self.stream,
                share.min(WRITE_BYTES),
                &mut scratch.pieces,
                &mut scratch.released,
                &mut scratch.ended,
            )?;
            self.writable = !written.full;
            share = share.saturating_sub(written.bytes.max(1));
            context.counters.bytes_sent.add(written.bytes as u64);
            context.work.sent_bytes += written.bytes as u64;
            if !scratch.released.is_empty() {
                let memory = context.shared.engine.memory();
                memory.release_batch(scratch.released.drain(..));
            }
            if written.bytes > 0 {
                self.active_ms = context.now_us / 1000;
            }
            for info in scratch.ended.drain(..) {
                self.note_answered(&info, context.shared, context.counters);
            }
        }
        self.writable = self.writable && self.stream.flush()?;
        Ok(())
    }
}
