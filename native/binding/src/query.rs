//! Functions for the workers of the SQL gateway.

use std::ffi::CString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use holdfast_query::{files, footer, repairs};
use pyo3::buffer::PyBuffer;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

/// Returns the Parquet footer without the statistics that are unsafe to filter by. It also removes
/// the statistics of all columns that are not in `columns`.
#[pyfunction]
pub fn sound_parquet_footer(
    py: Python<'_>,
    footer: &[u8],
    columns: Vec<String>,
) -> PyResult<Vec<u8>> {
    let wanted = columns.iter().map(String::as_bytes).collect();
    py.detach(|| footer::with_sound_statistics(footer, &wanted))
        .ok_or_else(|| PyValueError::new_err("the footer is malformed"))
}

/// Returns the Parquet footer with the known mistakes of some Parquet writers corrected.
#[pyfunction]
pub fn repaired_parquet_footer(py: Python<'_>, footer: &[u8], data_end: i64) -> PyResult<Vec<u8>> {
    py.detach(|| repairs::repaired(footer, data_end))
        .ok_or_else(|| PyValueError::new_err("the footer is malformed"))
}

/// Returns a Parquet footer in which the keys of maps are required.
#[pyfunction]
pub fn parquet_footer_with_required_keys(footer: &[u8]) -> PyResult<Vec<u8>> {
    repairs::with_required_map_keys(footer)
        .ok_or_else(|| PyValueError::new_err("the footer is malformed"))
}

/// Intercepts the file I/O of a loaded shared library. The callback `read` supplies the library's
/// input files, and the files that the library spills to disk are encrypted.
#[pyfunction]
pub fn intercept_engine_files(
    library: PathBuf,
    directory: PathBuf,
    read: Py<PyAny>,
    spill_bytes_max: u64,
) -> PyResult<()> {
    let library = CString::new(library.into_os_string().into_vec())?;
    let reader: files::Reader = Box::new(move |path, offset, buffer| {
        let count = Python::attach(|py| read_into(read.bind(py), path, offset, buffer));
        Ok(count?)
    });
    Ok(files::intercept(
        &library,
        &directory,
        reader,
        spill_bytes_max,
    )?)
}

fn read_into(read: &Bound<'_, PyAny>, path: &Path, at: u64, buffer: &mut [u8]) -> PyResult<usize> {
    let (mut count, end) = (0, at + buffer.len() as u64);
    for piece in read.call1((path.as_os_str(), at, end))?.try_iter()? {
        let piece = PyBuffer::<u8>::get(&piece?)?;
        let end = buffer.len().min(count + piece.len_bytes());
        piece.copy_to_slice(read.py(), &mut buffer[count..end])?;
        count = end;
    }
    Ok(count)
}
