use thiserror::Error;

/// Why bytes are not the structure that they were read as.
#[derive(Debug, Error, Clone, Copy, PartialEq, Eq)]
pub enum LayoutError {
    /// Fewer bytes than the structure has.
    #[error("truncated {what}: {bytes} of {needed} bytes")]
    Short {
        /// The structure.
        what: &'static str,
        /// Bytes that are there.
        bytes: usize,
        /// Bytes that it has.
        needed: usize,
    },
    /// The magic number is wrong.
    #[error("invalid {what}: wrong magic number")]
    Magic {
        /// The structure.
        what: &'static str,
    },
    /// Damaged, or written in part only.
    #[error("the checksum of this {what} does not match")]
    Checksum {
        /// The structure.
        what: &'static str,
    },
    /// Written by another version of this program.
    #[error(
        "this {what} has format version {found}, but this release reads only up to version {known}"
    )]
    Version {
        /// The structure.
        what: &'static str,
        /// Version that it has.
        found: u16,
        /// Newest version that this program reads.
        known: u16,
    },
    /// A field holds a value that no writer produces.
    #[error("{field} of this {what} has the invalid value {value}")]
    Field {
        /// The structure.
        what: &'static str,
        /// The field.
        field: &'static str,
        /// What it holds.
        value: u64,
    },
}
