//! Combines and splits checksums of adjacent ranges without reading their bytes.

use super::POLYNOMIAL;

/// The multiplicative order of x modulo the CRC-32C polynomial, which is x + 1 times a primitive
/// polynomial of degree 31.
pub const ORDER_OF_X: u64 = (1 << 31) - 1;

/// Combines the CRC-32Cs of two adjacent ranges, or splits them again, without reading the bytes.
///
/// The CRC of A followed by B is `crc(A) * x^(bits of B) + crc(B)`. Because x has an inverse,
/// `crc(A)` can also be recovered from the other two.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shift {
    ahead: u32,
    back: u32,
}

impl Shift {
    /// Creates the shift for a second range of `bytes` bytes.
    #[must_use]
    pub const fn over(bytes: u64) -> Self {
        let exponent = 8 * (bytes % ORDER_OF_X) % ORDER_OF_X;
        Self {
            ahead: power(&SQUARES, exponent),
            back: power(&INVERSE_SQUARES, exponent),
        }
    }

    /// Returns the checksum of both ranges together, given the checksum of each.
    #[must_use]
    pub fn join(&self, first: u32, second: u32) -> u32 {
        product(self.ahead, first) ^ second
    }

    /// Returns the checksum of the first range, given those of the whole and of the second range.
    #[must_use]
    pub fn split(&self, whole: u32, second: u32) -> u32 {
        product(self.back, whole ^ second)
    }
}

/// The powers x, x^2, x^4 and so on. Raising x to a power takes one product per set bit of the
/// exponent, so round sizes are cheap.
const SQUARES: [u32; EXPONENT_BITS] = squares(1 << 30);
/// The repeated squares of the inverse of x.
const INVERSE_SQUARES: [u32; EXPONENT_BITS] = squares(power(&SQUARES, ORDER_OF_X - 1));
const EXPONENT_BITS: usize = 31;

const fn squares(first: u32) -> [u32; EXPONENT_BITS] {
    let mut squares = [first; EXPONENT_BITS];
    let mut at = 1;
    while at < EXPONENT_BITS {
        squares[at] = product(squares[at - 1], squares[at - 1]);
        at += 1;
    }
    squares
}

/// Returns x^exponent modulo the CRC-32C polynomial, lowest bit first, for use as a folding factor.
#[must_use]
pub const fn power_of_x(exponent: u64) -> u32 {
    power(&SQUARES, exponent % ORDER_OF_X)
}

const fn power(squares: &[u32; EXPONENT_BITS], exponent: u64) -> u32 {
    let mut power = 1 << 31;
    let mut at = 0;
    while at < EXPONENT_BITS {
        if exponent >> at & 1 == 1 {
            power = product(power, squares[at]);
        }
        at += 1;
    }
    power
}

/// The product of two polynomials modulo that of CRC-32C, lowest bit first.
const fn product(left: u32, right: u32) -> u32 {
    let mut sum = 0;
    let mut shifted = right;
    let mut bit = 1 << 31;
    while bit != 0 {
        if left & bit != 0 {
            sum ^= shifted;
        }
        shifted = (shifted >> 1) ^ if shifted & 1 == 1 { POLYNOMIAL } else { 0 };
        bit >>= 1;
    }
    sum
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::crc32c;

    #[test]
    fn x_to_its_order_is_one() {
        let last = power_of_x(ORDER_OF_X - 1);
        assert_eq!(product(last, power_of_x(1)), power_of_x(0));
        assert_eq!(power_of_x(ORDER_OF_X), power_of_x(0));
        assert_ne!(power_of_x(1), power_of_x(0));
        assert_eq!(Shift::over(ORDER_OF_X), Shift::over(0));
        assert_eq!(Shift::over(u64::MAX), Shift::over(u64::MAX % ORDER_OF_X));
    }

    proptest! {
        #[test]
        fn parts_and_whole(
            bytes in prop::collection::vec(any::<u8>(), 0..5_000),
            part in 0.0..=1.0f64,
        ) {
            let cut = (part * bytes.len() as f64) as usize;
            let (first, second) = (crc32c(&bytes[..cut]), crc32c(&bytes[cut..]));
            let shift = Shift::over((bytes.len() - cut) as u64);
            prop_assert_eq!(shift.join(first, second), crc32c(&bytes));
            prop_assert_eq!(shift.split(crc32c(&bytes), second), first);
        }

        #[test]
        fn shifts_add_up(left in 0..1u64 << 40, right in 0..1u64 << 40, sum: u32) {
            let both = Shift::over(left + right);
            let twice = Shift::over(right).join(Shift::over(left).join(sum, 0), 0);
            prop_assert_eq!(both.join(sum, 0), twice);
            prop_assert_eq!(both.split(twice, 0), sum);
        }
    }
}
