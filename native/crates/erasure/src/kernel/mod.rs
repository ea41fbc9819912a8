//! The kernels that multiply input shards by a matrix, and checksum the bytes in the same pass.

#[cfg(target_arch = "x86_64")]
mod fold;
#[cfg(target_arch = "x86_64")]
mod fused;
mod portable;
#[cfg(target_arch = "x86_64")]
mod register;
#[cfg(target_arch = "x86_64")]
mod shuffled;

use once_cell::race::OnceBox;

use holdfast_checksum::Crc32c;

use crate::matrix::Matrix;

/// A matrix in the forms that the kernels use. The factors of one input are adjacent.
#[derive(Debug)]
pub(crate) struct Factors {
    inputs: usize,
    outputs: usize,
    /// Each factor as a field element, for the portable kernel.
    factors: Vec<u8>,
    /// Each factor as an 8x8 bit matrix, for the GFNI kernel.
    #[cfg_attr(not(target_arch = "x86_64"), allow(dead_code))]
    bits: Vec<u64>,
    /// Each factor as lookup tables for the two nibbles of a byte, for the shuffle kernel.
    #[cfg_attr(not(target_arch = "x86_64"), allow(dead_code))]
    halves: Vec<Halves>,
}

/// A factor's products with each value of the low nibble, and with each value of the high nibble.
type Halves = [[u8; 16]; 2];

/// A range of the same length in every input and output shard.
pub(crate) struct Piece<'a> {
    pub inputs: &'a [*const u8],
    pub outputs: &'a [*mut u8],
    pub bytes: usize,
}

/// The running CRC-32C of each input and output, or `None` where they are not wanted.
pub(crate) struct Sums<'a> {
    pub inputs: Option<&'a mut [u32]>,
    pub outputs: Option<&'a mut [u32]>,
}

impl Factors {
    pub(crate) fn of(matrix: &Matrix) -> Self {
        let (inputs, outputs) = (matrix.columns(), matrix.each_row().len());
        let factors: Vec<u8> = (0..inputs)
            .flat_map(|input| matrix.each_row().map(move |row| row[input]))
            .collect();
        let bits = factors.iter().map(|factor| bits_of(*factor)).collect();
        let halves = factors.iter().map(|factor| halves_of(*factor)).collect();
        Self {
            inputs,
            outputs,
            factors,
            bits,
            halves,
        }
    }
}

/// An implementation of [`apply`].
type Kernel = unsafe fn(&Factors, &Piece<'_>, &mut Sums<'_>);

fn kernels() -> impl Iterator<Item = (&'static str, Kernel)> {
    special_kernels()
        .into_iter()
        .filter_map(|(is_possible, name, kernel)| is_possible.then_some((name, kernel)))
        .chain([("portable", portable::apply as Kernel)])
}

#[cfg(target_arch = "x86_64")]
fn special_kernels() -> [(bool, &'static str, Kernel); 3] {
    let has_all = is_x86_feature_detected!("avx512f")
        && is_x86_feature_detected!("gfni")
        && is_x86_feature_detected!("vpclmulqdq")
        && is_x86_feature_detected!("sse4.2");
    [
        (has_all, "fused-gfni-avx512", fused::apply),
        (
            is_x86_feature_detected!("avx512bw"),
            "shuffled-avx512",
            shuffled::apply_512,
        ),
        (
            is_x86_feature_detected!("avx2"),
            "shuffled-avx2",
            shuffled::apply_256,
        ),
    ]
}

#[cfg(not(target_arch = "x86_64"))]
fn special_kernels() -> [(bool, &'static str, Kernel); 0] {
    []
}

fn fastest() -> &'static (&'static str, Kernel) {
    static KERNEL: OnceBox<(&str, Kernel)> = OnceBox::new();
    KERNEL.get_or_init(|| Box::new(kernels().next().expect("one runs anywhere")))
}

/// Returns the name of the kernel in use, for benchmarks and logs.
#[must_use]
pub fn name() -> &'static str {
    fastest().0
}

/// Computes the outputs from the inputs, and updates the running checksums.
///
/// # Safety
/// Every input and output must have `piece.bytes` bytes, a multiple of 64, and no output may
/// overlap anything else. Inputs may be written concurrently; the outputs are then useless, which
/// the checksums reveal.
pub(crate) unsafe fn apply(factors: &Factors, piece: &Piece<'_>, sums: &mut Sums<'_>) {
    assert_eq!(piece.inputs.len(), factors.inputs);
    assert_eq!(piece.outputs.len(), factors.outputs);
    // SAFETY: the caller guarantees the memory, and `fastest` has checked the CPU features.
    unsafe { fastest().1(factors, piece, sums) }
}

fn add(sum: &mut u32, bytes: &[u8]) {
    let mut digest = Crc32c::after(*sum);
    digest.update(bytes);
    *sum = digest.value();
}

fn halves_of(factor: u8) -> Halves {
    let product = |half| crate::field::product(factor, half);
    [0, 4].map(|shift| std::array::from_fn(|half| product((half as u8) << shift)))
}

/// Returns the bit matrix with which `vgf2p8affineqb` multiplies by `factor`. Bit b of an input
/// byte stands for x^b, and row i of the matrix is byte 7 - i.
fn bits_of(factor: u8) -> u64 {
    let mut bits = 0;
    for bit in 0..8 {
        let product = crate::field::product(factor, 1 << bit);
        for row in 0..8 {
            let is_set = u64::from(product >> row & 1);
            bits |= is_set << (8 * (7 - row) + bit);
        }
    }
    bits
}

#[cfg(test)]
mod tests;
