//! Writes a connection's queued responses to its socket.

use super::{Connection, Context, End};

/// Payload offered to the kernel in one call, bytes (measured: docs/decisions/0011).
const WRITE_BYTES: usize = 1 << 20;

impl Connection {
    pub(super) fn send(&mut self, context: &mut Context<'_>) -> Result<(), End> {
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
