//! The caller's handle to an operation.

use std::sync::Arc;
use std::time::Instant;

use crate::ClientError;
use crate::ops::operation::{OperationResult, OperationShared};
use crate::runtime::driver::Shared;

/// A batched call. If it is dropped before it ends, it continues in the background. In a forked
/// child, its methods fail with [`ClientError::Forked`].
pub struct Operation {
    pub(crate) client: Arc<Shared>,
    pub(crate) shared: Arc<OperationShared>,
}

impl Operation {
    /// Returns the operation's number, which is unique within its client.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.shared.token
    }

    /// Drives the I/O without blocking, and returns whether the operation has ended.
    pub fn done(&self) -> Result<bool, ClientError> {
        self.client.fork.check()?;
        if !self.shared.done() {
            self.client.look(&self.shared);
        }
        Ok(self.shared.done())
    }

    /// Drives the I/O until the operation ends or `until` passes. Returns whether it has ended.
    pub fn wait(&self, until: Instant) -> Result<bool, ClientError> {
        self.client.fork.check()?;
        if self.shared.done() {
            return Ok(true);
        }
        Ok(self.client.wait(&self.shared, until))
    }

    /// Cancels the operation. Once this returns, nothing accesses the operation's memory.
    pub fn cancel(&self) -> Result<(), ClientError> {
        self.client.fork.check()?;
        self.client.cancel(&self.shared);
        Ok(())
    }

    /// Requests a completion event on the event descriptor. Returns false if already complete.
    pub fn notify(&self) -> Result<bool, ClientError> {
        self.client.fork.check()?;
        let mut state = self.client.state.lock();
        if !state.operations.move_to_background(self.shared.token, true) {
            return Ok(false);
        }
        self.client.after_start(&mut state, true);
        Ok(true)
    }

    /// Returns the result of the operation.
    ///
    /// # Errors
    /// [`ClientError::NotDone`] if the operation has not ended yet.
    pub fn result(&self) -> Result<&OperationResult, ClientError> {
        self.shared.result()
    }
}

impl Drop for Operation {
    fn drop(&mut self) {
        if self.client.fork.forked() {
            std::mem::forget(Arc::clone(&self.client));
            return;
        }
        if !self.shared.done() {
            let mut state = self.client.state.lock();
            if state
                .operations
                .move_to_background(self.shared.token, false)
            {
                self.client.after_start(&mut state, true);
            }
        }
    }
}
