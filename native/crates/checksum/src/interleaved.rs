//! CRC-32C for processors with AVX2 and VPCLMULQDQ but without AVX-512.
//!
//! Part of the input is folded, as in `fused`, and the rest goes through the CRC instruction. The
//! two use different execution units, so together they are twice as fast as either.

use std::arch::x86_64::{
    __m256i, _MM_HINT_T0, _mm_clmulepi64_si128, _mm_crc32_u64, _mm_cvtsi32_si128,
    _mm_cvtsi64_si128, _mm_cvtsi128_si64, _mm_prefetch, _mm256_setzero_si256,
};

use super::lane::{LANE_BYTES, Lane, ahead, factor, sum_of};

/// The size of the blocks in which the input is processed.
pub(super) const BLOCK_BYTES: usize = 8 << 10;
const LANES: usize = 2;
/// The number of bytes that are folded in one round.
const STRIDE_BYTES: usize = LANES * LANE_BYTES;
/// The number of independent CRC streams. Several are needed to keep the CRC unit busy, because the
/// instruction has a latency of three cycles but can start every cycle.
const STREAMS: usize = 4;
/// The number of bytes that each stream consumes in one round.
const WORDS_BYTES: usize = 32;
const ROUND_BYTES: usize = STRIDE_BYTES + STREAMS * WORDS_BYTES;
const ROUNDS: usize = BLOCK_BYTES / ROUND_BYTES;
const FOLDED_BYTES: usize = ROUNDS * STRIDE_BYTES;
const STREAM_BYTES: usize = ROUNDS * WORDS_BYTES;

const NEXT_STRIDE: [i64; 2] = ahead(STRIDE_BYTES);
/// The factors that shift each partial CRC to the end of the block: first for the folded part, then
/// for each stream. The last stream already ends there and needs no factor.
const TO_THE_END: [i64; STREAMS] = {
    let mut factors = [0; STREAMS];
    let mut part = 0;
    while part < STREAMS {
        factors[part] = factor(8 * ((STREAMS - part) * STREAM_BYTES) as u64 - 32);
        part += 1;
    }
    factors
};

pub(super) fn is_possible() -> bool {
    is_x86_feature_detected!("avx2")
        && is_x86_feature_detected!("vpclmulqdq")
        && is_x86_feature_detected!("sse4.2")
}

/// Returns the CRC register after `bytes`, whose length is a multiple of [`BLOCK_BYTES`].
///
/// # Safety
/// [`is_possible`] must return true.
#[target_feature(enable = "avx2,vpclmulqdq,pclmulqdq,sse4.2")]
pub(super) unsafe fn sum(bytes: &[u8], register: u32) -> u32 {
    let mut register = register;
    for block in bytes.as_chunks::<BLOCK_BYTES>().0 {
        // SAFETY: the caller has checked that the processor has the instructions.
        register = unsafe { sum_block(block, register) };
    }
    register
}

/// # Safety
/// [`is_possible`] must return true.
#[inline]
#[target_feature(enable = "avx2,vpclmulqdq,pclmulqdq,sse4.2")]
unsafe fn sum_block(block: &[u8; BLOCK_BYTES], register: u32) -> u32 {
    let (folded, streamed) = (block.as_ptr(), block[FOLDED_BYTES..].as_ptr());
    let mut lanes = [[_mm256_setzero_si256(); 2]; LANES];
    let mut sums = [0u64; STREAMS];
    for round in 0..ROUNDS {
        for line in (0..ROUND_BYTES).step_by(LANE_BYTES) {
            // Prefetch the next block. The hardware prefetcher cannot track this many streams.
            let next = folded.wrapping_add(BLOCK_BYTES + round * ROUND_BYTES + line);
            _mm_prefetch::<_MM_HINT_T0>(next.cast());
        }
        for (lane, sum) in lanes.iter_mut().enumerate() {
            // SAFETY: the load lies in the block's folded part, and this function enables AVX2 and
            // VPCLMULQDQ.
            *sum = unsafe {
                let next = Lane::load(folded.add(round * STRIDE_BYTES + lane * LANE_BYTES));
                match (round, lane) {
                    (0, 0) => <[__m256i; 2]>::after(next, register),
                    (0, _) => next,
                    _ => sum.fold(NEXT_STRIDE, next),
                }
            };
        }
        for word in (0..WORDS_BYTES).step_by(8) {
            for (stream, sum) in sums.iter_mut().enumerate() {
                let at = stream * STREAM_BYTES + round * WORDS_BYTES + word;
                // SAFETY: the eight bytes at `at` lie inside the block, after its folded part.
                let next = unsafe { streamed.add(at).cast::<u64>().read_unaligned() };
                *sum = _mm_crc32_u64(*sum, next);
            }
        }
    }
    // SAFETY: the instructions are enabled here.
    let folded = u64::from(unsafe { sum_of(&lanes) });
    let [streams @ .., last] = sums;
    let before = [folded].into_iter().chain(streams);
    let moved = before.zip(TO_THE_END).fold(0, |moved, (sum, factor)| {
        let sum = _mm_cvtsi32_si128(sum as i32);
        let product = _mm_clmulepi64_si128::<0x00>(sum, _mm_cvtsi64_si128(factor));
        moved ^ _mm_cvtsi128_si64(product) as u64
    });
    (_mm_crc32_u64(0, moved) ^ last) as u32
}
