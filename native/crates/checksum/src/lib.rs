//! CRC-32C (Castagnoli, RFC 3720 appendix B.4), the checksum of blocks and frames.
//!
//! Storage and network hardware support it, it detects every burst error of up to 32 bits, and it
//! runs at memory speed on processors with carry-less multiplication.

mod copy;
#[cfg(target_arch = "x86_64")]
mod fused;
#[cfg(target_arch = "x86_64")]
mod interleaved;
#[cfg(target_arch = "x86_64")]
mod lane;
mod shift;
#[cfg(target_arch = "x86_64")]
mod short;

use crc_fast::{CrcAlgorithm, Digest};

pub use copy::ChecksumCopy;
pub use shift::{ORDER_OF_X, Shift, power_of_x};

/// The polynomial of CRC-32C, lowest bit first (RFC 3720, appendix B.4).
const POLYNOMIAL: u32 = 0x82F6_3B78;

/// CRC-32C of `bytes`.
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    let mut sum = Crc32c::new();
    sum.update(bytes);
    sum.value()
}

/// CRC-32C of bytes that arrive in pieces.
pub struct Crc32c {
    /// The complement of the checksum so far.
    register: u32,
}

impl Crc32c {
    /// Starts a checksum over no bytes.
    #[must_use]
    pub fn new() -> Self {
        Self { register: !0 }
    }

    /// Resumes from `value`, the checksum of the preceding bytes.
    #[must_use]
    pub fn after(value: u32) -> Self {
        Self { register: !value }
    }

    /// Adds the next piece.
    pub fn update(&mut self, bytes: &[u8]) {
        let rest = self.update_quickly(bytes);
        if rest.is_empty() {
            return;
        }
        let register = self.register.into();
        let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, register);
        digest.update(rest);
        self.register = !(digest.finalize() as u32);
    }

    /// Checksums the start of `bytes`, as far as this crate's kernels are faster than `crc-fast`.
    /// Returns the remaining bytes.
    #[cfg(target_arch = "x86_64")]
    fn update_quickly<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let mut rest = bytes;
        if bytes.len() >= interleaved::BLOCK_BYTES
            && !is_x86_feature_detected!("avx512f")
            && interleaved::is_possible()
        {
            let long;
            (long, rest) = bytes.split_at(bytes.len() - bytes.len() % interleaved::BLOCK_BYTES);
            // SAFETY: the processor has the instructions.
            self.register = unsafe { interleaved::sum(long, self.register) };
        }
        if rest.len() <= short::BYTES_MAX && short::is_possible() {
            // SAFETY: `is_possible` has confirmed that the processor has the instruction.
            self.register = unsafe { short::sum(rest, self.register) };
            return &[];
        }
        rest
    }

    /// Other architectures have no kernels here, so `crc-fast` handles all bytes.
    #[cfg(not(target_arch = "x86_64"))]
    fn update_quickly<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        bytes
    }

    /// The checksum of all pieces so far.
    #[must_use]
    pub fn value(&self) -> u32 {
        !self.register
    }

    /// Resets the checksum to that of no bytes.
    pub fn reset(&mut self) {
        self.register = !0;
    }
}

impl Default for Crc32c {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_value_of_rfc_3720() {
        assert_eq!(crc32c(b"123456789"), 0xE306_9283);
    }

    #[cfg(target_arch = "aarch64")]
    #[test]
    fn the_library_uses_neon_where_the_processor_has_pmull() {
        let target = crc_fast::get_calculator_target(CrcAlgorithm::Crc32Iscsi);
        let has_pmull = std::arch::is_aarch64_feature_detected!("aes");
        assert_eq!(target.contains("neon"), has_pmull, "{target}");
    }

    #[test]
    fn long_pieces_behind_short_ones() {
        let bytes: Vec<u8> = (0..300_000u32)
            .map(|at| (at.wrapping_mul(0x9E37_79B9) >> 21) as u8)
            .collect();
        for first in [0, 1, 17, 64, 65_536] {
            for length in [65_535, 65_536, 65_537, 131_072, 200_000] {
                let mut sum = Crc32c::new();
                sum.update(&bytes[..first]);
                sum.update(&bytes[first..first + length]);
                sum.update(&bytes[first + length..]);
                assert_eq!(sum.value(), crc32c(&bytes), "{first} then {length}");
            }
        }
    }

    #[test]
    fn each_way_gives_the_same() {
        let bytes: Vec<u8> = (0..200_000u32)
            .map(|at| (at.wrapping_mul(0x9E37_79B9) >> 17) as u8)
            .collect();
        let expected = |bytes: &[u8]| crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, bytes) as u32;
        for length in [
            0, 7, 40, 255, 256, 257, 8_191, 8_192, 8_193, 65_536, 139_264, 200_000,
        ] {
            assert_eq!(crc32c(&bytes[..length]), expected(&bytes[..length]));
        }
        #[cfg(target_arch = "x86_64")]
        if interleaved::is_possible() {
            for blocks in 1..=3 {
                let bytes = &bytes[5..5 + blocks * interleaved::BLOCK_BYTES];
                // SAFETY: `is_possible` has confirmed that the processor has the instructions.
                let register = unsafe { interleaved::sum(bytes, !0) };
                assert_eq!(!register, expected(bytes));
            }
        }
    }

    #[test]
    fn pieces_equal_the_whole() {
        let bytes: Vec<u8> = (0..70_000u32).map(|value| (value * 31) as u8).collect();
        for cut in [0, 1, 63, 4096, 69_999, 70_000] {
            let mut sum = Crc32c::new();
            sum.update(&bytes[..cut]);
            sum.update(&bytes[cut..]);
            assert_eq!(sum.value(), crc32c(&bytes));
        }
    }
}
