//! Fields of fixed structures, little endian.

use holdfast_checksum::crc32c;

use super::{FORMAT_VERSION, LayoutError};

pub(super) fn bytes_at<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let mut out = [0; N];
    out.copy_from_slice(&bytes[at..at + N]);
    out
}

pub(super) fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(bytes_at(bytes, at))
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes_at(bytes, at))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes_at(bytes, at))
}

pub(super) fn put(bytes: &mut [u8], at: usize, field: &[u8]) {
    bytes[at..at + field.len()].copy_from_slice(field);
}

/// Checks the magic number, the checksum of the bytes before `crc_at`, and the version, in that
/// order. Later versions of a structure must keep these three fields in place.
pub(super) fn check(
    bytes: &[u8],
    magic: [u8; 4],
    what: &'static str,
    crc_at: usize,
) -> Result<(), LayoutError> {
    check_length(bytes, what, crc_at + 4)?;
    if bytes[..4] != magic {
        return Err(LayoutError::Magic { what });
    }
    if u32_at(bytes, crc_at) != crc32c(&bytes[..crc_at]) {
        return Err(LayoutError::Checksum { what });
    }
    version(bytes, what)
}

/// Checks the version, which follows the magic number in every structure.
pub(super) fn version(bytes: &[u8], what: &'static str) -> Result<(), LayoutError> {
    let found = u16_at(bytes, 4);
    if !(1..=FORMAT_VERSION).contains(&found) {
        return Err(LayoutError::Version {
            what,
            found,
            known: FORMAT_VERSION,
        });
    }
    Ok(())
}

pub(super) fn check_length(
    bytes: &[u8],
    what: &'static str,
    needed: usize,
) -> Result<(), LayoutError> {
    let bytes = bytes.len();
    if bytes < needed {
        return Err(LayoutError::Short {
            what,
            bytes,
            needed,
        });
    }
    Ok(())
}

pub(super) fn invalid(what: &'static str, field: &'static str, value: u64) -> LayoutError {
    LayoutError::Field { what, field, value }
}
