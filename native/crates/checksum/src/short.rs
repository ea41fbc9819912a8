//! CRC-32C of short inputs with the CRC instruction, which needs no setup.

use std::arch::x86_64::{_mm_crc32_u8, _mm_crc32_u64};

/// The longest input for which this kernel is the fastest.
pub(super) const BYTES_MAX: usize = 256;

pub(super) fn is_possible() -> bool {
    is_x86_feature_detected!("sse4.2")
}

/// Returns the CRC register after `bytes`.
///
/// # Safety
/// [`is_possible`] must return true.
#[target_feature(enable = "sse4.2")]
pub(super) unsafe fn sum(bytes: &[u8], register: u32) -> u32 {
    let (words, rest) = bytes.as_chunks::<8>();
    let mut register = u64::from(register);
    for word in words {
        register = _mm_crc32_u64(register, u64::from_le_bytes(*word));
    }
    let mut register = register as u32;
    for byte in rest {
        register = _mm_crc32_u8(register, *byte);
    }
    register
}
