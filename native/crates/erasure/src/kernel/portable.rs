//! The fallback kernel, which uses the multiplications of `rustfs_erasure_codec`. It makes one pass
//! per factor and one for the checksums, over pieces that fit in the L1 cache.

use rustfs_erasure_codec::galois_8::{mul_slice, mul_slice_xor};

use super::{Factors, Piece, Sums, add};

/// The bytes of each shard that are processed in one step.
const STEP_BYTES: usize = 4 << 10;

/// # Safety
/// The requirements of [`super::apply`] apply.
pub(super) unsafe fn apply(factors: &Factors, piece: &Piece<'_>, sums: &mut Sums<'_>) {
    for at in (0..piece.bytes).step_by(STEP_BYTES) {
        let bytes = STEP_BYTES.min(piece.bytes - at);
        for (input, from) in piece.inputs.iter().enumerate() {
            // SAFETY: the range lies within the input.
            let from = unsafe { std::slice::from_raw_parts(from.add(at), bytes) };
            if let Some(sums) = &mut sums.inputs {
                add(&mut sums[input], from);
            }
            let row = &factors.factors[input * factors.outputs..];
            for (factor, to) in row.iter().zip(piece.outputs) {
                // SAFETY: the range lies within the output, which nothing else accesses.
                let to = unsafe { std::slice::from_raw_parts_mut(to.add(at), bytes) };
                if input == 0 {
                    mul_slice(*factor, from, to);
                } else {
                    mul_slice_xor(*factor, from, to);
                }
            }
        }
        let Some(sums) = &mut sums.outputs else {
            continue;
        };
        for (sum, to) in sums.iter_mut().zip(piece.outputs) {
            // SAFETY: the range lies within the output.
            add(sum, unsafe {
                std::slice::from_raw_parts(to.add(at), bytes)
            });
        }
    }
}
