//! Computes the checksums and fingerprints of the metadata store's rows.
//!
//! The section "Metadata" of docs/reference/formats.md defines them. The metadata node verifies
//! them in Python, and its tests compare the two implementations.

const ADLER_MODULUS: u64 = 65_521;

/// Returns the checksums that follow a stored value: the CRC-32s of the key and of key plus value.
#[must_use]
pub fn checksums(key: &[u8], stored: &[u8]) -> u64 {
    let of_key = crc32fast::hash(key);
    let mut hasher = crc32fast::Hasher::new_with_initial(of_key);
    hasher.update(stored);
    u64::from(of_key) << 32 | u64::from(hasher.finalize())
}

/// Returns the value of a stored row, or `None` if the row does not match its checksums.
#[must_use]
pub fn checked<'a>(key: &[u8], row: &'a [u8]) -> Option<&'a [u8]> {
    let (stored, sums) = row.split_last_chunk::<8>()?;
    (u64::from_be_bytes(*sums) == checksums(key, stored)).then_some(stored)
}

/// Returns a row's contribution to the store's fingerprint, from its [`checksums`] and plain value.
#[must_use]
pub fn fingerprint(checksums: u64, value: &[u8]) -> u64 {
    let byte_sum = 1 + value.iter().map(|byte| u64::from(*byte)).sum::<u64>();
    let of_value = ((value.len() as u64 + 1) << 16) | (byte_sum % ADLER_MODULUS);
    (checksums >> 32 | 1).wrapping_mul(of_value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_second_checksum_continues_the_first() {
        assert_eq!(checksums(b"1234", b"56789"), 0x9be3_e0a3_cbf4_3926);
    }

    #[test]
    fn a_row_with_any_other_byte_or_key_is_not_accepted() {
        let row = [
            b"value".as_slice(),
            &checksums(b"key", b"value").to_be_bytes(),
        ]
        .concat();
        assert_eq!(checked(b"key", &row), Some(b"value".as_slice()));
        assert_eq!(checked(b"kez", &row), None);
        assert_eq!(checked(b"key", &row[..7]), None);
        for at in 0..row.len() {
            let mut damaged = row.clone();
            damaged[at] ^= 1;
            assert_eq!(checked(b"key", &damaged), None);
        }
    }

    #[test]
    fn a_fingerprint_ignores_the_order_of_bytes_but_not_their_number() {
        let row = checksums(b"key", b"");
        assert_eq!(fingerprint(row, b"ab"), fingerprint(row, b"ba"));
        assert_ne!(fingerprint(row, b"ab"), fingerprint(row, b"ab\0"));
    }
}
