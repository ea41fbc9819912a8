//! Operations on 64 bytes in the widest available SIMD registers.

use std::arch::x86_64::{
    __m128i, __m256i, __m512i, _mm_clmulepi64_si128, _mm_crc32_u64, _mm_cvtsi32_si128,
    _mm_loadu_si128, _mm_set_epi64x, _mm_store_si128, _mm_stream_si128, _mm_xor_si128,
    _mm256_clmulepi64_epi128, _mm256_loadu_si256, _mm256_set_epi64x, _mm256_store_si256,
    _mm256_stream_si256, _mm256_xor_si256, _mm256_zextsi128_si256, _mm512_clmulepi64_epi128,
    _mm512_loadu_si512, _mm512_set4_epi64, _mm512_store_si512, _mm512_stream_si512,
    _mm512_ternarylogic_epi64, _mm512_xor_si512, _mm512_zextsi128_si512,
};

pub(super) const LANE_BYTES: usize = 64;

/// Returns x^exponent, shifted by one bit to make up for the bit that a carry-less product loses.
pub(super) const fn factor(exponent: u64) -> i64 {
    (super::power_of_x(exponent) as i64) << 1
}

/// Returns the factors that fold the two halves of a 16-byte value forward by `bytes` bytes.
pub(super) const fn ahead(bytes: usize) -> [i64; 2] {
    let bits = 8 * bytes as u64;
    [factor(bits + 32), factor(bits - 32)]
}

/// A 64-byte CRC accumulator in SIMD registers. It has the same remainder modulo the polynomial as
/// all the bytes that were folded into it.
///
/// # Safety
/// The processor must support the instructions, and each method must be inlined into a function
/// that enables them. Do not call them from closures, such as those of `map`, which may be compiled
/// into a separate function.
pub(super) trait Lane: Copy {
    /// Loads 64 bytes from an address of any alignment.
    unsafe fn load(from: *const u8) -> Self;
    /// Stores 64 bytes at an address that is aligned to a cache line.
    unsafe fn store(self, to: *mut u8);
    /// Stores 64 aligned bytes with non-temporal stores, which bypass the caches.
    unsafe fn stream(self, to: *mut u8);
    /// XORs the CRC register of the preceding input into the first four bytes.
    unsafe fn after(self, register: u32) -> Self;
    /// Folds the lane forward by the factors that [`ahead`] returned, and XORs `next` into it.
    unsafe fn fold(self, ahead: [i64; 2], next: Self) -> Self;
}

/// Reduces consecutive lanes to the CRC register of all the bytes that were folded into them.
///
/// # Safety
/// The requirements of [`Lane`] apply.
#[inline(always)]
pub(super) unsafe fn sum_of<L: Lane>(lanes: &[L]) -> u32 {
    let mut sum = 0;
    for lane in lanes {
        let mut line = Line([0; LANE_BYTES / 8]);
        // SAFETY: the caller enables the instructions, and `line` has 64 aligned bytes.
        unsafe {
            lane.store(line.0.as_mut_ptr().cast());
            sum = line
                .0
                .iter()
                .fold(sum, |sum, word| _mm_crc32_u64(sum, *word));
        }
    }
    sum as u32
}

/// Memory that a lane can be stored to.
#[repr(align(64))]
struct Line([u64; LANE_BYTES / 8]);

impl Lane for __m512i {
    #[inline(always)]
    unsafe fn load(from: *const u8) -> Self {
        // SAFETY: the caller enables AVX-512 and passes 64 readable bytes.
        unsafe { _mm512_loadu_si512(from.cast()) }
    }

    #[inline(always)]
    unsafe fn store(self, to: *mut u8) {
        // SAFETY: the caller enables AVX-512 and passes 64 aligned, writable bytes.
        unsafe { _mm512_store_si512(to.cast(), self) }
    }

    #[inline(always)]
    unsafe fn stream(self, to: *mut u8) {
        // SAFETY: the caller enables AVX-512 and passes 64 aligned, writable bytes.
        unsafe { _mm512_stream_si512(to.cast(), self) }
    }

    #[inline(always)]
    unsafe fn after(self, register: u32) -> Self {
        // SAFETY: the caller enables AVX-512.
        unsafe {
            let register = _mm512_zextsi128_si512(_mm_cvtsi32_si128(register as i32));
            _mm512_xor_si512(self, register)
        }
    }

    #[inline(always)]
    unsafe fn fold(self, [low, high]: [i64; 2], next: Self) -> Self {
        const ADD_ALL_THREE: i32 = 0x96;
        // SAFETY: the caller enables AVX-512 and VPCLMULQDQ.
        unsafe {
            let ahead = _mm512_set4_epi64(high, low, high, low);
            let low = _mm512_clmulepi64_epi128::<0x00>(self, ahead);
            let high = _mm512_clmulepi64_epi128::<0x11>(self, ahead);
            _mm512_ternarylogic_epi64::<ADD_ALL_THREE>(low, high, next)
        }
    }
}

impl Lane for [__m256i; 2] {
    #[inline(always)]
    unsafe fn load(from: *const u8) -> Self {
        // SAFETY: the caller enables AVX2 and passes 64 readable bytes.
        unsafe {
            let from: *const __m256i = from.cast();
            [_mm256_loadu_si256(from), _mm256_loadu_si256(from.add(1))]
        }
    }

    #[inline(always)]
    unsafe fn store(self, to: *mut u8) {
        for (part, value) in self.into_iter().enumerate() {
            // SAFETY: the caller enables AVX2 and passes 64 aligned, writable bytes.
            unsafe { _mm256_store_si256(to.add(32 * part).cast(), value) }
        }
    }

    #[inline(always)]
    unsafe fn stream(self, to: *mut u8) {
        for (part, value) in self.into_iter().enumerate() {
            // SAFETY: the caller enables AVX2 and passes 64 aligned, writable bytes.
            unsafe { _mm256_stream_si256(to.add(32 * part).cast(), value) }
        }
    }

    #[inline(always)]
    unsafe fn after(self, register: u32) -> Self {
        let [first, second] = self;
        // SAFETY: the caller enables AVX2.
        unsafe {
            let register = _mm256_zextsi128_si256(_mm_cvtsi32_si128(register as i32));
            [_mm256_xor_si256(first, register), second]
        }
    }

    #[inline(always)]
    unsafe fn fold(self, [low, high]: [i64; 2], next: Self) -> Self {
        let mut sums = self;
        for (sum, next) in sums.iter_mut().zip(next) {
            // SAFETY: the caller enables AVX2 and VPCLMULQDQ.
            *sum = unsafe {
                let ahead = _mm256_set_epi64x(high, low, high, low);
                let low = _mm256_clmulepi64_epi128::<0x00>(*sum, ahead);
                let high = _mm256_clmulepi64_epi128::<0x11>(*sum, ahead);
                _mm256_xor_si256(_mm256_xor_si256(low, high), next)
            };
        }
        sums
    }
}

impl Lane for [__m128i; 4] {
    #[inline(always)]
    unsafe fn load(from: *const u8) -> Self {
        // SAFETY: the caller passes 64 readable bytes.
        unsafe {
            let from: *const __m128i = from.cast();
            [
                _mm_loadu_si128(from),
                _mm_loadu_si128(from.add(1)),
                _mm_loadu_si128(from.add(2)),
                _mm_loadu_si128(from.add(3)),
            ]
        }
    }

    #[inline(always)]
    unsafe fn store(self, to: *mut u8) {
        for (part, value) in self.into_iter().enumerate() {
            // SAFETY: the caller passes 64 aligned, writable bytes.
            unsafe { _mm_store_si128(to.add(16 * part).cast(), value) }
        }
    }

    #[inline(always)]
    unsafe fn stream(self, to: *mut u8) {
        for (part, value) in self.into_iter().enumerate() {
            // SAFETY: the caller passes 64 aligned, writable bytes.
            unsafe { _mm_stream_si128(to.add(16 * part).cast(), value) }
        }
    }

    #[inline(always)]
    unsafe fn after(self, register: u32) -> Self {
        let [first, rest @ ..] = self;
        // SAFETY: these instructions need only SSE2, which every x86-64 processor has.
        let first = unsafe { _mm_xor_si128(first, _mm_cvtsi32_si128(register as i32)) };
        [first, rest[0], rest[1], rest[2]]
    }

    #[inline(always)]
    unsafe fn fold(self, [low, high]: [i64; 2], next: Self) -> Self {
        let mut sums = self;
        for (sum, next) in sums.iter_mut().zip(next) {
            // SAFETY: the caller enables PCLMULQDQ.
            *sum = unsafe {
                let ahead = _mm_set_epi64x(high, low);
                let low = _mm_clmulepi64_si128::<0x00>(*sum, ahead);
                let high = _mm_clmulepi64_si128::<0x11>(*sum, ahead);
                _mm_xor_si128(_mm_xor_si128(low, high), next)
            };
        }
        sums
    }
}
