//! The interface for the thread that drives the verbs library. No method blocks.
//!
//! Every method fails with [`ClientError::Forked`] in a forked child.

use std::os::fd::RawFd;

use holdfast_wire::Endpoint;

use crate::rdma::command::RdmaCommand;
use crate::{Client, ClientError};

impl Client {
    /// A descriptor that is readable when there are commands.
    pub fn rdma_event_fd(&self) -> Result<RawFd, ClientError> {
        Ok(self.lock_even_closed()?.rdma.event.raw())
    }

    /// Takes the pending commands, in order, and clears the descriptor.
    pub fn rdma_commands(&self) -> Result<Vec<RdmaCommand>, ClientError> {
        let rdma = &mut self.lock_even_closed()?.rdma;
        rdma.event.clear();
        Ok(std::mem::take(&mut rdma.commands))
    }

    /// Whether the thread may end: the client and all its queue pairs are closed.
    pub fn rdma_finished(&self) -> Result<bool, ClientError> {
        let rdma = &self.lock_even_closed()?.rdma;
        let has_pairs = rdma.has_pairs() || !rdma.closing.is_empty();
        Ok(rdma.is_closed && !has_pairs && rdma.registering.is_empty())
    }

    /// The queue pairs whose [`RdmaCommand::Close`] has not been confirmed.
    pub fn rdma_closing(&self) -> Result<Vec<u64>, ClientError> {
        let rdma = &self.lock_even_closed()?.rdma;
        Ok(rdma.closing.keys().copied().collect())
    }

    /// Reports that a queue pair was created on the device with the number `domain`.
    pub fn rdma_opened(&self, pair: u64, domain: u64, own: &Endpoint) -> Result<(), ClientError> {
        let mut state = self.lock_even_closed()?;
        if let Some(number) = state.rdma.connection_of(pair) {
            let epoch = state.cluster.epoch();
            state.pool.on_pair_opened(number, domain, own, epoch);
            state.settle();
        }
        Ok(())
    }

    /// Reports that this side of a queue pair is ready to send.
    pub fn rdma_connected(&self, pair: u64) -> Result<(), ClientError> {
        let mut state = self.lock_even_closed()?;
        let number = state.rdma.connection_of(pair);
        if let Some(message) = number.and_then(|number| state.pool.ping_pair(number)) {
            state.rdma.command(RdmaCommand::Send { pair, message });
        }
        Ok(())
    }

    /// Counts a wake-up of the thread, and the work completions that it found.
    pub fn rdma_woken(&self, completions: usize) -> Result<(), ClientError> {
        let counters = &mut self.lock_even_closed()?.rdma.counters;
        counters.wakes += 1;
        counters.completions += completions as u64;
        Ok(())
    }

    /// Passes a message that was received on a queue pair to the client.
    pub fn rdma_message(&self, pair: u64, message: &[u8]) -> Result<(), ClientError> {
        let state = &mut *self.lock_even_closed()?;
        if let Some(received) = state.pool.receive_message(pair, message, &mut state.rdma) {
            state.on_received(received);
            self.wake_driver(state);
        }
        Ok(())
    }

    /// Reports that a queue pair could not be created, or has failed.
    pub fn rdma_failed(&self, pair: u64, reason: &str) -> Result<(), ClientError> {
        let state = &mut *self.lock_even_closed()?;
        if let Some(number) = state.rdma.connection_of(pair) {
            (state.pool).fail_pair(number, reason.to_owned(), &mut state.rdma);
            state.settle();
        }
        self.wake_driver(state);
        Ok(())
    }

    /// Reports that a queue pair is closed, so that it can no longer access this process's memory.
    pub fn rdma_closed(&self, pair: u64) -> Result<(), ClientError> {
        let mut state = self.lock_even_closed()?;
        state.on_pair_closed(pair);
        self.wake_driver(&state);
        Ok(())
    }
}
