use thiserror::Error;

/// Why an on-disk structure could not be decoded.
#[derive(Debug, Error, Clone, Copy, PartialEq, Eq)]
pub enum LayoutError {
    /// The input is shorter than the structure.
    #[error("truncated {what}: {bytes} of {needed} bytes")]
    Short {
        /// The name of the structure.
        what: &'static str,
        /// The number of bytes available.
        bytes: usize,
        /// The number of bytes needed.
        needed: usize,
    },
    /// The magic number is wrong.
    #[error("invalid {what}: wrong magic number")]
    Magic {
        /// The name of the structure.
        what: &'static str,
    },
    /// The checksum does not match, because the structure is damaged or was only partly written.
    #[error("the checksum of this {what} does not match")]
    Checksum {
        /// The name of the structure.
        what: &'static str,
    },
    /// The structure has a format version that this release cannot read.
    #[error(
        "this {what} has format version {found}, but this release reads only up to version {known}"
    )]
    Version {
        /// The name of the structure.
        what: &'static str,
        /// The version that was found.
        found: u16,
        /// Newest version that this program reads.
        known: u16,
    },
    /// A field holds a value that no writer produces.
    #[error("{field} of this {what} has the invalid value {value}")]
    Field {
        /// The name of the structure.
        what: &'static str,
        /// The name of the field.
        field: &'static str,
        /// The invalid value.
        value: u64,
    },
}
