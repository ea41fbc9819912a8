//! Registers of 32 and of 64 bytes for the shuffled kernel.

use std::arch::x86_64::{
    __m256i, __m512i, _mm_loadu_si128, _mm256_and_si256, _mm256_broadcastsi128_si256,
    _mm256_loadu_si256, _mm256_set1_epi8, _mm256_setzero_si256, _mm256_shuffle_epi8,
    _mm256_srli_epi64, _mm256_storeu_si256, _mm256_xor_si256, _mm512_and_si512,
    _mm512_broadcast_i32x4, _mm512_loadu_si512, _mm512_set1_epi8, _mm512_setzero_si512,
    _mm512_shuffle_epi8, _mm512_srli_epi64, _mm512_storeu_si512, _mm512_ternarylogic_epi64,
};

const LOW_BITS: i8 = 0x0F;

/// A SIMD register whose bytes are multiplied in parallel.
///
/// # Safety
/// The processor must support the instructions, and each method must be inlined into a function
/// that enables them. Do not call them from closures, such as those of `map`, which may be compiled
/// into a separate function.
pub(super) trait Register: Copy {
    unsafe fn zero() -> Self;
    unsafe fn load(from: *const u8) -> Self;
    unsafe fn store(self, to: *mut u8);
    /// Broadcasts a table of 16 products to every 16 bytes of the register.
    unsafe fn table(products: &[u8; 16]) -> Self;
    /// Splits each byte into its low and its high nibble.
    unsafe fn halves(self) -> [Self; 2];
    /// Looks up the products for both nibbles of each byte in `tables`, and XORs them into `self`.
    unsafe fn add(self, tables: [Self; 2], halves: [Self; 2]) -> Self;
}

impl Register for __m256i {
    #[inline(always)]
    unsafe fn zero() -> Self {
        // SAFETY: the caller enables AVX2.
        unsafe { _mm256_setzero_si256() }
    }

    #[inline(always)]
    unsafe fn load(from: *const u8) -> Self {
        // SAFETY: the caller enables AVX2 and passes 32 readable bytes.
        unsafe { _mm256_loadu_si256(from.cast()) }
    }

    #[inline(always)]
    unsafe fn store(self, to: *mut u8) {
        // SAFETY: the caller enables AVX2 and passes 32 writable bytes.
        unsafe { _mm256_storeu_si256(to.cast(), self) }
    }

    #[inline(always)]
    unsafe fn table(products: &[u8; 16]) -> Self {
        // SAFETY: the caller enables AVX2, and `products` has 16 bytes.
        unsafe { _mm256_broadcastsi128_si256(_mm_loadu_si128(products.as_ptr().cast())) }
    }

    #[inline(always)]
    unsafe fn halves(self) -> [Self; 2] {
        // SAFETY: the caller enables AVX2.
        unsafe {
            let low_bits = _mm256_set1_epi8(LOW_BITS);
            [
                _mm256_and_si256(self, low_bits),
                _mm256_and_si256(_mm256_srli_epi64::<4>(self), low_bits),
            ]
        }
    }

    #[inline(always)]
    unsafe fn add(self, [of_low, of_high]: [Self; 2], [low, high]: [Self; 2]) -> Self {
        // SAFETY: the caller enables AVX2.
        unsafe {
            let low = _mm256_shuffle_epi8(of_low, low);
            let high = _mm256_shuffle_epi8(of_high, high);
            _mm256_xor_si256(self, _mm256_xor_si256(low, high))
        }
    }
}

impl Register for __m512i {
    #[inline(always)]
    unsafe fn zero() -> Self {
        // SAFETY: the caller enables AVX-512.
        unsafe { _mm512_setzero_si512() }
    }

    #[inline(always)]
    unsafe fn load(from: *const u8) -> Self {
        // SAFETY: the caller enables AVX-512 and passes 64 readable bytes.
        unsafe { _mm512_loadu_si512(from.cast()) }
    }

    #[inline(always)]
    unsafe fn store(self, to: *mut u8) {
        // SAFETY: the caller enables AVX-512 and passes 64 writable bytes.
        unsafe { _mm512_storeu_si512(to.cast(), self) }
    }

    #[inline(always)]
    unsafe fn table(products: &[u8; 16]) -> Self {
        // SAFETY: the caller enables AVX-512, and `products` has 16 bytes.
        unsafe { _mm512_broadcast_i32x4(_mm_loadu_si128(products.as_ptr().cast())) }
    }

    #[inline(always)]
    unsafe fn halves(self) -> [Self; 2] {
        // SAFETY: the caller enables AVX-512.
        unsafe {
            let low_bits = _mm512_set1_epi8(LOW_BITS);
            [
                _mm512_and_si512(self, low_bits),
                _mm512_and_si512(_mm512_srli_epi64::<4>(self), low_bits),
            ]
        }
    }

    #[inline(always)]
    unsafe fn add(self, [of_low, of_high]: [Self; 2], [low, high]: [Self; 2]) -> Self {
        const ADD_ALL_THREE: i32 = 0x96;
        // SAFETY: the caller enables AVX-512BW.
        unsafe {
            let low = _mm512_shuffle_epi8(of_low, low);
            let high = _mm512_shuffle_epi8(of_high, high);
            _mm512_ternarylogic_epi64::<ADD_ALL_THREE>(self, low, high)
        }
    }
}
