//! Copies memory and computes its checksum in the same pass.

use super::Crc32c;
#[cfg(target_arch = "x86_64")]
use super::fused;

/// Batches of at least this size use non-temporal stores. Such a batch does not fit in a core's
/// caches, so ordinary stores would only evict useful data.
const STREAMED_BYTES_MIN: usize = 4 << 20;
/// Without a fused kernel, data is copied and then checksummed in cache-sized pieces of this size.
const PIECE_BYTES: usize = 64 << 10;

/// Copies bytes and computes their CRC-32C. If the processor has carry-less multiplication, both
/// happen in one pass. A second pass over the copy would take a fifth of the time.
///
/// The checksum matches the bytes that were stored, even if the source changes during the copy.
pub struct ChecksumCopy {
    /// The complement of the checksum so far.
    register: u32,
    fused: Option<fused::Copy>,
    streamed: bool,
}

impl ChecksumCopy {
    /// Creates a copier. `batch_bytes` is the size of the whole batch that the copy belongs to.
    #[must_use]
    pub fn new(batch_bytes: usize) -> Self {
        Self {
            register: !0,
            fused: fused::copies().next(),
            streamed: batch_bytes >= STREAMED_BYTES_MIN,
        }
    }

    /// Copies the next `bytes` bytes.
    ///
    /// # Safety
    /// `from` and `to` must be valid for `bytes` bytes and must not overlap. Nothing else may write
    /// to the destination before [`Self::value`] is called. The source may be written concurrently.
    pub unsafe fn copy(&mut self, from: *const u8, to: *mut u8, bytes: usize) {
        if let Some(copy) = self.fused {
            // SAFETY: the caller guarantees that both ranges are valid and do not overlap.
            self.register = unsafe { copy(from, to, bytes, self.register, self.streamed) };
            return;
        }
        let mut at = 0;
        while at < bytes {
            let piece = PIECE_BYTES.min(bytes - at);
            // SAFETY: the piece lies within the caller's ranges, which are valid and disjoint.
            unsafe {
                std::ptr::copy_nonoverlapping(from.add(at), to.add(at), piece);
                self.update(std::slice::from_raw_parts(to.add(at), piece));
            }
            at += piece;
        }
    }

    /// Adds bytes to the checksum without copying them.
    pub fn update(&mut self, bytes: &[u8]) {
        let mut digest = Crc32c::after(!self.register);
        digest.update(bytes);
        self.register = !digest.value();
    }

    /// Returns the checksum so far, and makes the copied bytes visible to other threads.
    #[must_use]
    pub fn value(&self) -> u32 {
        if self.fused.is_some() && self.streamed {
            fused::settle();
        }
        !self.register
    }

    /// Resets the checksum to that of no bytes.
    pub fn reset(&mut self) {
        self.register = !0;
    }
}

/// Other architectures have no kernel that copies and checksums in one pass.
#[cfg(not(target_arch = "x86_64"))]
mod fused {
    pub(super) type Copy = unsafe fn(*const u8, *mut u8, usize, u32, bool) -> u32;

    pub(super) fn copies() -> impl Iterator<Item = Copy> {
        std::iter::empty()
    }

    pub(super) fn settle() {}
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::crc32c;

    const GUARD: u8 = 0xA5;
    const GUARD_BYTES: usize = 80;

    fn bytes(count: usize) -> Vec<u8> {
        (0..count as u32)
            .map(|at| (at.wrapping_mul(0x9E37_79B9) >> 21) as u8)
            .collect()
    }

    fn check(mut sum: ChecksumCopy, source: &[u8], cuts: &[usize], shift: usize) {
        let mut room = vec![GUARD; shift + source.len() + GUARD_BYTES];
        let mut at = 0;
        for end in cuts.iter().copied().chain([source.len()]) {
            // SAFETY: both ranges are in bounds, and this function owns the destination.
            unsafe {
                sum.copy(
                    source[at..end].as_ptr(),
                    room[shift + at..].as_mut_ptr(),
                    end - at,
                );
            }
            at = end;
        }
        assert_eq!(sum.value(), crc32c(source));
        let (before, rest) = room.split_at(shift);
        let (copied, behind) = rest.split_at(source.len());
        assert_eq!(copied, source);
        assert!(before.iter().chain(behind).all(|byte| *byte == GUARD));
    }

    fn each_way(batch_bytes: usize) -> Vec<ChecksumCopy> {
        let streamed = batch_bytes >= STREAMED_BYTES_MIN;
        let with = |fused| ChecksumCopy {
            register: !0,
            fused,
            streamed,
        };
        fused::copies().map(Some).chain([None]).map(with).collect()
    }

    proptest! {
        #[test]
        fn copies_and_sums_whatever_lies_where(
            length in 0usize..70_000,
            cuts in proptest::collection::vec(0.0..1.0f64, 0..6),
            skipped in 0usize..64,
            shift in 0usize..64,
            batch_bytes in prop_oneof![Just(0), Just(STREAMED_BYTES_MIN)],
        ) {
            let source = bytes(skipped + length);
            let mut cuts: Vec<usize> = cuts
                .iter()
                .map(|part| (part * length as f64) as usize)
                .collect();
            cuts.sort_unstable();
            for sum in each_way(batch_bytes) {
                check(sum, &source[skipped..], &cuts, shift);
            }
        }
    }

    #[test]
    fn every_short_length() {
        let source = bytes(1_100);
        for length in 0..source.len() {
            for sum in each_way(0) {
                check(sum, &source[..length], &[], 16);
            }
        }
    }

    #[test]
    fn bytes_that_came_another_way_and_a_fresh_start() {
        let source = bytes(9_000);
        let mut room = vec![0; 9_000];
        for mut sum in each_way(STREAMED_BYTES_MIN) {
            for _ in 0..2 {
                // SAFETY: both buffers have 9,000 bytes, and this test owns the destination.
                unsafe { sum.copy(source.as_ptr(), room.as_mut_ptr(), 5_000) };
                sum.update(&source[5_000..8_999]);
                sum.update(&source[8_999..]);
                assert_eq!(sum.value(), crc32c(&source));
                sum.reset();
            }
        }
    }
}
