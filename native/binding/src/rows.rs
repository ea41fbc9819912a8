//! Rows of the metadata store.

use holdfast_rows::{SmallFile, checksums, fingerprint};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedStr;
use pyo3::types::{PyBytes, PyDict};

type Bytes<'py> = Bound<'py, PyBytes>;

/// Returns the stored rows, the sum of their checksums, and that of their fingerprints.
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

/// Returns the rows of the files' inodes, those of their changes, and the result of each.
#[pyfunction]
pub fn encode_small_files<'py>(
    py: Python<'py>,
    volume: u64,
    files: Vec<(PyBackedStr, Bytes<'py>, u64)>,
    inodes: (Bytes<'py>, u64),
    changes: (Bytes<'py>, u64),
) -> PyResult<(Bound<'py, PyDict>, Bound<'py, PyDict>, Vec<Bytes<'py>>)> {
    let (inode_rows, change_rows) = (PyDict::new(py), PyDict::new(py));
    let key = |prefix: &Bytes<'py>, number: u64| {
        PyBytes::new(py, &[prefix.as_bytes(), &number.to_be_bytes()].concat())
    };
    let mut results = Vec::with_capacity(files.len());
    for (count, (path, content, now_ms)) in (1..).zip(&files) {
        let file = SmallFile {
            volume,
            number: inodes.1 + count,
            position: changes.1 + count,
            now_ms: *now_ms,
            path,
            content: content.as_bytes(),
        };
        let encoded = file.encode();
        let encoded = encoded.ok_or_else(|| PyValueError::new_err("the time is out of range"))?;
        inode_rows.set_item(
            key(&inodes.0, file.number),
            PyBytes::new(py, &encoded.inode),
        )?;
        change_rows.set_item(
            key(&changes.0, file.position),
            PyBytes::new(py, &encoded.change),
        )?;
        results.push(PyBytes::new(py, &encoded.result));
    }
    Ok((inode_rows, change_rows, results))
}
