use std::io;

use thiserror::Error;

use crate::ConfigError;

/// Why an engine could not be made.
#[derive(Debug, Error)]
pub enum EngineError {
    /// The configuration breaks a rule.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The address range for the arena could not be reserved.
    #[error(
        "cannot reserve {bytes} bytes of address space for the arena: {source}; lower arena_bytes \
         or raise the limit on address space"
    )]
    Reserve {
        /// The size of the requested range, in bytes.
        bytes: u64,
        /// The error from the operating system.
        source: io::Error,
    },
    /// An extent's memory file could not be made, sized, mapped, sealed or filled.
    #[error(
        "cannot {step} extent {extent} of {bytes} bytes: {source}; lower arena_bytes, or raise the \
         limit on open files (one for each extent) or use larger extents"
    )]
    ArenaExtent {
        /// The extent's number.
        extent: u32,
        /// The extent's size in bytes.
        bytes: u64,
        /// The step that failed, as a verb for the message.
        step: &'static str,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The index could not be reserved.
    #[error(
        "cannot reserve address space for the index: {source}; raise the limit on address space"
    )]
    Index {
        /// The error from the operating system.
        source: io::Error,
    },
}
