//! The inbox through which other threads hand work to a reactor.

use std::io;

use holdfast_transport::Stream;
use mio::{Registry, Token, Waker};
use parking_lot::Mutex;

use crate::metrics::counters::Counters;

pub(super) const WAKER: Token = Token(0);

pub(crate) struct Inbox {
    pub(super) streams: Mutex<Vec<Stream>>,
    /// The connections that other threads have woken.
    pub(super) woken: Mutex<Vec<Token>>,
    waker: Waker,
    pub(crate) counters: Counters,
}

impl Inbox {
    pub(crate) fn new(registry: &Registry) -> io::Result<Self> {
        Ok(Self {
            streams: Mutex::default(),
            woken: Mutex::default(),
            waker: Waker::new(registry, WAKER)?,
            counters: Counters::default(),
        })
    }

    pub(super) fn hand_over(&self, stream: Stream) -> io::Result<()> {
        self.streams.lock().push(stream);
        self.waker.wake()
    }

    /// Asks the reactor to schedule a turn for a connection.
    pub(crate) fn wake_connection(&self, token: Token) {
        let mut woken = self.woken.lock();
        let is_first = woken.is_empty();
        woken.push(token);
        drop(woken);
        if is_first {
            // If the wakeup fails, the reactor finds the token at its next tick.
            let _ = self.waker.wake();
        }
    }

    pub(crate) fn wake(&self) -> io::Result<()> {
        self.waker.wake()
    }
}
