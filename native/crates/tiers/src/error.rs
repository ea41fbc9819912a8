use std::io;

use holdfast_flash::FlashError;
use thiserror::Error;

/// An error from opening a tiered store.
#[derive(Debug, Error)]
pub enum TierError {
    /// The flash store could not be opened.
    #[error("flash: {0}")]
    Flash(#[from] FlashError),
    /// The write-back thread could not be started.
    #[error("cannot start the thread that writes to flash: {source}; raise the limit on threads")]
    Thread {
        /// The error from the operating system.
        source: io::Error,
    },
}
