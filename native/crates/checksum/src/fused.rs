//! Copy and CRC-32C in one pass: each 64 bytes are loaded once, stored, and folded into the sum.
//!
//! Folding follows Gopal et al., "Fast CRC Computation for Generic Polynomials Using PCLMULQDQ
//! Instruction" (Intel, 2009), several cache lines wide.

use std::arch::x86_64::{__m128i, __m256i, __m512i, _mm_crc32_u8, _mm_crc32_u64, _mm_sfence};

use super::lane::{LANE_BYTES, Lane, ahead, sum_of};

/// A kernel that copies and returns the new CRC register. `streamed` selects non-temporal stores.
///
/// # Safety
/// `from` and `to` must be valid for `bytes` bytes and must not overlap.
pub(super) type Copy =
    unsafe fn(from: *const u8, to: *mut u8, bytes: usize, register: u32, streamed: bool) -> u32;

/// Returns the kernels that this processor supports, fastest first.
pub(super) fn copies() -> impl Iterator<Item = Copy> {
    let has_sums = is_x86_feature_detected!("sse4.2");
    let is_wide = has_sums && is_x86_feature_detected!("vpclmulqdq");
    let is_narrow = has_sums && is_x86_feature_detected!("pclmulqdq");
    let ways: [(bool, Copy); 3] = [
        (is_wide && is_x86_feature_detected!("avx512f"), copy_512),
        (is_wide && is_x86_feature_detected!("avx2"), copy_256),
        (is_narrow && is_x86_feature_detected!("avx"), copy_128),
    ];
    ways.into_iter()
        .filter_map(|(is_possible, copy)| is_possible.then_some(copy))
}

/// Makes earlier non-temporal stores visible before any later store.
pub(super) fn settle() {
    // SAFETY: the fence needs only SSE, which every x86-64 processor has.
    unsafe { _mm_sfence() };
}

#[target_feature(enable = "avx512f,vpclmulqdq,sse4.2")]
unsafe fn copy_512(from: *const u8, to: *mut u8, bytes: usize, sum: u32, streamed: bool) -> u32 {
    // SAFETY: the caller passes valid, disjoint ranges, and this function enables AVX-512.
    unsafe { copy_with::<__m512i, 4>(from, to, bytes, sum, streamed) }
}

#[target_feature(enable = "avx2,vpclmulqdq,sse4.2")]
unsafe fn copy_256(from: *const u8, to: *mut u8, bytes: usize, sum: u32, streamed: bool) -> u32 {
    // SAFETY: the caller passes valid, disjoint ranges, and this function enables AVX2.
    unsafe { copy_with::<[__m256i; 2], 4>(from, to, bytes, sum, streamed) }
}

/// The 128-bit kernel. It folds only two lanes, which take eight of the sixteen registers.
#[target_feature(enable = "avx,pclmulqdq,sse4.2")]
unsafe fn copy_128(from: *const u8, to: *mut u8, bytes: usize, sum: u32, streamed: bool) -> u32 {
    // SAFETY: the caller passes valid, disjoint ranges, and this function enables PCLMULQDQ.
    unsafe { copy_with::<[__m128i; 4], 2>(from, to, bytes, sum, streamed) }
}

/// # Safety
/// The requirements of both [`Copy`] and [`Lane`] apply.
#[inline(always)]
unsafe fn copy_with<L: Lane, const LANES: usize>(
    from: *const u8,
    to: *mut u8,
    bytes: usize,
    register: u32,
    streamed: bool,
) -> u32 {
    // Align the stores, because a store that crosses a cache line costs twice as much.
    let head = to.align_offset(LANE_BYTES).min(bytes);
    let strides = (bytes - head) / (LANES * LANE_BYTES);
    let tail = head + strides * LANES * LANE_BYTES;
    // SAFETY: the head, the strides and the tail exactly cover the caller's ranges.
    unsafe {
        let mut register = copy_edge(from, to, head, register);
        if strides > 0 {
            let (from, to) = (from.add(head), to.add(head));
            register = if streamed {
                copy_strides::<L, LANES, true>(from, to, strides, register)
            } else {
                copy_strides::<L, LANES, false>(from, to, strides, register)
            };
        }
        copy_edge(from.add(tail), to.add(tail), bytes - tail, register)
    }
}

/// # Safety
/// The requirements of [`copy_with`] apply. `to` must be aligned to a lane, and `strides` above 0.
#[inline(always)]
unsafe fn copy_strides<L: Lane, const LANES: usize, const STREAMED: bool>(
    from: *const u8,
    to: *mut u8,
    strides: usize,
    register: u32,
) -> u32 {
    let next_stride = const { ahead(LANES * LANE_BYTES) };
    // SAFETY: every lane lies within the strides, for which the caller's pointers are valid.
    unsafe {
        let mut folded = [copy_lane::<L, STREAMED>(from, to, 0); LANES];
        for (lane, sum) in folded.iter_mut().enumerate().skip(1) {
            *sum = copy_lane::<L, STREAMED>(from, to, lane);
        }
        folded[0] = folded[0].after(register);
        for stride in 1..strides {
            for (lane, sum) in folded.iter_mut().enumerate() {
                let next = copy_lane::<L, STREAMED>(from, to, stride * LANES + lane);
                *sum = sum.fold(next_stride, next);
            }
        }
        sum_of(&folded)
    }
}

/// Copies lane `at` and returns it. One load ensures that the checksum matches the stored bytes.
///
/// # Safety
/// The requirements of [`copy_strides`] apply, and the lane must lie within the strides.
#[inline(always)]
unsafe fn copy_lane<L: Lane, const STREAMED: bool>(from: *const u8, to: *mut u8, at: usize) -> L {
    // SAFETY: the caller guarantees that the lane is in bounds and that `to` is aligned.
    unsafe {
        let lane = L::load(from.add(at * LANE_BYTES));
        let to = to.add(at * LANE_BYTES);
        if STREAMED {
            lane.stream(to);
        } else {
            lane.store(to);
        }
        lane
    }
}

/// Copies and checksums the unaligned head or the tail, eight bytes at a time.
///
/// # Safety
/// The requirements of [`copy_with`] apply.
#[inline]
#[target_feature(enable = "sse4.2")]
unsafe fn copy_edge(from: *const u8, to: *mut u8, bytes: usize, register: u32) -> u32 {
    let mut register = register;
    let words = bytes / 8;
    for word in 0..words {
        // SAFETY: the word lies within both ranges, and unaligned accesses are used.
        unsafe {
            let loaded = from.cast::<u64>().add(word).read_unaligned();
            to.cast::<u64>().add(word).write_unaligned(loaded);
            register = _mm_crc32_u64(register.into(), loaded) as u32;
        }
    }
    for at in 8 * words..bytes {
        // SAFETY: the byte lies within both ranges.
        unsafe {
            let loaded = from.add(at).read();
            to.add(at).write(loaded);
            register = _mm_crc32_u8(register, loaded);
        }
    }
    register
}
