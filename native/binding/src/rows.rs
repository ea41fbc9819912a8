//! Rows of the metadata store.

use holdfast_rows::{checksums, fingerprint};
use pyo3::prelude::*;
use pyo3::types::PyBytes;

type Bytes<'py> = Bound<'py, PyBytes>;

/// Encodes rows for the metadata store by appending checksums to the `stored` values. Returns the
/// encoded rows, the sum of their checksums, and the sum of their fingerprints.
#[pyfunction]
pub fn encode_rows<'py>(
    py: Python<'py>,
    keys: Vec<Bytes<'py>>,
    values: Vec<Bytes<'py>>,
    stored: Vec<Bytes<'py>>,
    uncounted: Vec<Bytes<'py>>,
) -> (Vec<Bytes<'py>>, u64, u64) {
    let (mut checksum_sum, mut fingerprint_sum) = (0_u64, 0_u64);
    let rows = keys.iter().zip(values).zip(stored);
    let rows = rows.map(|((key, value), stored)| {
        let (key, stored) = (key.as_bytes(), stored.as_bytes());
        let sums = checksums(key, stored);
        checksum_sum = checksum_sum.wrapping_add(sums);
        if !uncounted.iter().any(|it| key.starts_with(it.as_bytes())) {
            fingerprint_sum = fingerprint_sum.wrapping_add(fingerprint(sums, value.as_bytes()));
        }
        PyBytes::new(py, &[stored, &sums.to_be_bytes()].concat())
    });
    (rows.collect(), checksum_sum, fingerprint_sum)
}
