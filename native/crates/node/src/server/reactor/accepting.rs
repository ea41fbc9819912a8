//! Accepts connections, spreads them over the reactors, and bounds those without a hello.

use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_transport::Stream;
use holdfast_wire::{AnswerStatus, Header, Kind, Refusal};
use mio::unix::SourceFd;
use mio::{Interest, Token};

use super::{Reactor, TICK_BUSY_MS};
use crate::connection::Connection;

/// The limit on unauthenticated connections is 1/N of `connections_max`, clamped to the two bounds
/// below. When one more arrives, the oldest is closed.
const HANDSHAKES_PART: usize = 16;
const HANDSHAKES_MIN: usize = 128;
const HANDSHAKES_MAX: usize = 1024;
/// The most connections that are accepted in a row before other work gets a turn.
const ACCEPTS_PER_TURN: usize = 64;

impl Reactor {
    pub(super) fn accept(&mut self) {
        if self.shared.is_stopping() {
            self.listeners.clear();
        }
        let mut accepted = Vec::new();
        self.accepting = false;
        for listener in &self.listeners {
            for count in 0.. {
                if count == ACCEPTS_PER_TURN {
                    self.accepting = true;
                    break;
                }
                match listener.accept() {
                    Ok(Some(stream)) => accepted.push(stream),
                    Ok(None) => break,
                    // Out of descriptors or memory: the next tick tries again.
                    Err(_) => break,
                }
            }
        }
        for stream in accepted {
            self.place(stream);
        }
    }

    /// Assigns an accepted connection to a reactor in round-robin order.
    fn place(&mut self, stream: Stream) {
        let Ok(stream) = self.shared.tls.accept(stream) else {
            return;
        };
        // Refuse here only without TLS. A TLS connection is refused later, when its hello arrives.
        if self.shared.connection_slots.are_taken() && !stream.is_encrypted() {
            self.inbox.counters.connections_refused.add(1);
            refuse(&stream, &self.shared.connection_slots.refusal());
            return;
        }
        self.shared.connections.fetch_add(1, Ordering::Relaxed);
        self.inbox.counters.connections_accepted.add(1);
        let peer = Arc::clone(&self.peers[self.next_peer % self.peers.len()]);
        self.next_peer += 1;
        if Arc::ptr_eq(&peer, &self.inbox) {
            self.adopt(stream);
        } else if peer.hand_over(stream).is_err() {
            self.shared.connections.fetch_sub(1, Ordering::Relaxed);
        }
    }

    pub(super) fn take_streams(&mut self) {
        let streams = std::mem::take(&mut *self.inbox.streams.lock());
        for stream in streams {
            self.adopt(stream);
        }
    }

    fn adopt(&mut self, stream: Stream) {
        self.make_room();
        let token = Token(self.next_token);
        self.next_token += 1;
        let descriptor = stream.as_raw_fd();
        let interest = Interest::READABLE | Interest::WRITABLE;
        let registry = self.poll.registry();
        if registry
            .register(&mut SourceFd(&descriptor), token, interest)
            .is_err()
        {
            self.shared.connections.fetch_sub(1, Ordering::Relaxed);
            return;
        }
        let now_ms = self.shared.clock.monotonic_ms();
        self.connections
            .insert(token, Connection::new(stream, now_ms));
        self.newcomers.push_back(token);
        self.watched.push(token);
        self.tick_at_ms = self.tick_at_ms.min(now_ms + TICK_BUSY_MS);
        self.queue(token);
    }

    /// Closes the oldest unauthenticated connection if their limit is reached.
    fn make_room(&mut self) {
        let handshakes = self.shared.config.connections_max as usize / HANDSHAKES_PART;
        let limit = (handshakes.clamp(HANDSHAKES_MIN, HANDSHAKES_MAX) / self.peers.len()).max(1);
        if self.newcomers.len() < limit {
            return;
        }
        let connections = &self.connections;
        let is_unauthenticated =
            |token: &Token| connections.get(token).is_some_and(|one| !one.is_open());
        self.newcomers.retain(is_unauthenticated);
        if self.newcomers.len() < limit {
            return;
        }
        let Some(oldest) = self.newcomers.pop_front() else {
            return;
        };
        if let Some(connection) = self.connections.get(&oldest)
            && connection.awaits_hello()
        {
            refuse(
                connection.stream(),
                "too many connections have not completed the handshake; closing the oldest",
            );
        }
        self.inbox.counters.strangers_dropped.add(1);
        self.close(oldest);
    }
}

/// Sends a `Busy` goodbye to a new connection. Its send buffer is empty, so the frame fits.
fn refuse(stream: &Stream, text: &str) {
    let mut header = Header::new(Kind::Goodbye, 0);
    header.status = AnswerStatus::Busy;
    let mut body = Vec::new();
    Refusal::encode(text, &mut body);
    let mut frame = Vec::new();
    header.encode(&body, &mut frame);
    // A failed write means that the peer is already gone.
    let _ = stream.write(&frame);
    stream.shutdown_write();
}
