//! The kernel for processors that have AVX2 or AVX-512 but cannot run the fused kernel. A product
//! takes two shuffles, one table lookup per nibble (Plank et al., "Screaming Fast Galois Field
//! Arithmetic Using Intel SIMD Instructions", 2013). Each input byte is loaded once for up to four
//! outputs. Checksums are computed afterwards, while the data is still in the L2 cache.

use std::arch::x86_64::{__m256i, __m512i, _MM_HINT_T1, _mm_prefetch};

use super::register::Register;
use super::{Factors, Halves, Piece, Sums, add};

/// The most outputs that one pass computes. They and their tables must fit in the registers.
const OUTPUTS_MAX: usize = 4;
/// The bytes of each shard that are processed in one step.
const STEP_BYTES: usize = 16 << 10;
/// How far ahead shards are prefetched. The processor's own prefetcher stops at every 4 KiB.
const PREFETCH_BYTES: usize = 2 << 10;

/// # Safety
/// The requirements of [`super::apply`] apply, and the processor must have AVX-512BW.
#[target_feature(enable = "avx512f,avx512bw")]
pub(super) unsafe fn apply_512(factors: &Factors, piece: &Piece<'_>, sums: &mut Sums<'_>) {
    // SAFETY: the caller guarantees the piece's memory, and this function enables AVX-512BW.
    unsafe { apply::<__m512i, 1>(factors, piece, sums) }
}

/// # Safety
/// The requirements of [`super::apply`] apply, and the processor must have AVX2.
#[target_feature(enable = "avx2")]
pub(super) unsafe fn apply_256(factors: &Factors, piece: &Piece<'_>, sums: &mut Sums<'_>) {
    // SAFETY: the caller guarantees the piece's memory, and this function enables AVX2.
    unsafe { apply::<__m256i, 2>(factors, piece, sums) }
}

/// Runs the kernel with `L` registers per shard at a time.
///
/// # Safety
/// The requirements of both [`super::apply`] and [`Register`] apply.
#[inline(always)]
unsafe fn apply<R: Register, const L: usize>(
    factors: &Factors,
    piece: &Piece<'_>,
    sums: &mut Sums<'_>,
) {
    for at in (0..piece.bytes).step_by(STEP_BYTES) {
        let bytes = STEP_BYTES.min(piece.bytes - at);
        for first in (0..piece.outputs.len()).step_by(OUTPUTS_MAX) {
            let last = piece.outputs.len().min(first + OUTPUTS_MAX);
            let part = Part {
                halves: &factors.halves[first..],
                pitch: factors.outputs,
                inputs: piece.inputs,
                outputs: &piece.outputs[first..last],
            };
            // SAFETY: this step lies within the piece, and the caller enables the instructions.
            unsafe {
                match last - first {
                    1 => part.make::<R, 1, L>(at, bytes),
                    2 => part.make::<R, 2, L>(at, bytes),
                    3 => part.make::<R, 3, L>(at, bytes),
                    // There are too few registers for four outputs of `L` registers each.
                    4 => part.make::<R, 4, 1>(at, bytes),
                    outputs => unreachable!("{outputs} outputs in a pass"),
                }
            }
        }
        let inputs = piece.inputs.iter().copied();
        let outputs = piece.outputs.iter().map(|output| output.cast_const());
        // SAFETY: this step lies within every input and output of the piece.
        unsafe {
            add_all(sums.inputs.as_deref_mut(), inputs, at, bytes);
            add_all(sums.outputs.as_deref_mut(), outputs, at, bytes);
        }
    }
}

/// # Safety
/// All shards have `bytes` bytes at offset `at`.
unsafe fn add_all(
    sums: Option<&mut [u32]>,
    shards: impl Iterator<Item = *const u8>,
    at: usize,
    bytes: usize,
) {
    for (sum, shard) in sums.into_iter().flatten().zip(shards) {
        // SAFETY: the caller guarantees that every shard has this range.
        add(sum, unsafe {
            std::slice::from_raw_parts(shard.add(at), bytes)
        });
    }
}

/// The operands of one pass: all inputs, and up to `OUTPUTS_MAX` of the outputs.
struct Part<'a> {
    halves: &'a [Halves],
    /// The distance in `halves` from one input's factors to the next input's.
    pitch: usize,
    inputs: &'a [*const u8],
    outputs: &'a [*mut u8],
}

impl Part<'_> {
    /// Computes `bytes` bytes of `O` outputs, from offset `at` on.
    ///
    /// # Safety
    /// [`apply`]'s requirements apply. The range must be within the piece, and a multiple of 64
    /// long.
    #[inline(always)]
    unsafe fn make<R: Register, const O: usize, const L: usize>(&self, at: usize, bytes: usize) {
        // SAFETY: there is a factor for each input and output, and the range is within the piece.
        unsafe {
            for at in (at..at + bytes).step_by(L * size_of::<R>()) {
                let mut made = [[R::zero(); L]; O];
                for (input, from) in self.inputs.iter().enumerate() {
                    let mut tables = [[R::zero(); 2]; O];
                    for (output, tables) in tables.iter_mut().enumerate() {
                        let halves = self.halves.get_unchecked(input * self.pitch + output);
                        *tables = [R::table(&halves[0]), R::table(&halves[1])];
                    }
                    _mm_prefetch::<_MM_HINT_T1>(from.wrapping_add(at + PREFETCH_BYTES).cast());
                    for lane in 0..L {
                        let halves = R::load(from.add(at + lane * size_of::<R>())).halves();
                        for (output, tables) in made.iter_mut().zip(&tables) {
                            output[lane] = output[lane].add(*tables, halves);
                        }
                    }
                }
                for (to, lanes) in self.outputs.iter().zip(&made) {
                    _mm_prefetch::<_MM_HINT_T1>(to.wrapping_add(at + PREFETCH_BYTES).cast());
                    for (lane, value) in lanes.iter().enumerate() {
                        value.store(to.add(at + lane * size_of::<R>()));
                    }
                }
            }
        }
    }
}
