//! Functions for the workers of the SQL gateway.

use std::ffi::CString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use holdfast_query::{footer, spill};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

/// Returns a Parquet footer that has statistics only for those `columns` where they are sound.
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

/// Encrypts and limits what a loaded library writes below a directory.
#[pyfunction]
pub fn encrypt_spill_files(library: PathBuf, directory: PathBuf, bytes_max: u64) -> PyResult<()> {
    let library = CString::new(library.into_os_string().into_vec())?;
    Ok(spill::encrypt(&library, &directory, bytes_max)?)
}
