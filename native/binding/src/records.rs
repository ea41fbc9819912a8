//! Record batches in Kafka's format 2.

use holdfast_records::{self as records, Codec, Error, Placement};
use pyo3::buffer::PyBuffer;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyTuple};

use crate::buffers::bytes_of;
use crate::errors::{RecordsError, RecordsTooLargeError};

/// Work on fewer bytes than this keeps the GIL, because reacquiring it can cost more than the work.
const DETACH_BYTES: usize = 64 << 10;
/// The most headers of one record that become Python objects, which are far larger.
const HEADERS_MAX: usize = 65_536;

pub(crate) fn raised(error: Error) -> PyErr {
    match error {
        Error::TooLarge(_) => RecordsTooLargeError::new_err(error.to_string()),
        _ => RecordsError::new_err(error.to_string()),
    }
}

/// Compresses the records of a batch.
#[pyfunction]
pub fn compress_records(py: Python<'_>, codec: u16, data: &[u8]) -> PyResult<Py<PyBytes>> {
    let compressed = py.detach(|| Codec::of(codec)?.compress(data));
    Ok(PyBytes::new(py, &compressed.map_err(raised)?).unbind())
}

/// Decompresses the records of a batch.
#[pyfunction]
pub fn decompress_records(
    py: Python<'_>,
    codec: u16,
    data: PyBuffer<u8>,
    bytes_max: usize,
) -> PyResult<Py<PyBytes>> {
    let data = bytes_of(&data)?;
    let expanded = py.detach(|| Codec::of(codec)?.decompress(data, bytes_max));
    Ok(PyBytes::new(py, &expanded.map_err(raised)?).unbind())
}

/// Decodes the record that starts at byte `at` of a batch's decompressed records.
#[pyfunction]
pub fn read_record<'py>(
    py: Python<'py>,
    header: &[u8],
    body: &[u8],
    index: u32,
    at: usize,
    with_headers: bool,
) -> PyResult<Bound<'py, PyTuple>> {
    let mut rest = body.get(at..).unwrap_or_default();
    let (offset, it) =
        records::take_record(header.try_into()?, &mut rest, index).map_err(raised)?;
    if it.headers().nth(HEADERS_MAX).is_some() {
        let text = format!("record {index} has more than {HEADERS_MAX} headers");
        return Err(RecordsError::new_err(text));
    }
    let headers = it.headers().take_while(|_| with_headers);
    let headers = headers.map(|(name, value)| (String::from_utf8_lossy(name), value));
    let (headers, end) = (
        PyTuple::new(py, Vec::from_iter(headers))?,
        at + it.bytes.len(),
    );
    (it.value, it.key, headers, it.timestamp, offset as i64, end).into_pyobject(py)
}

/// Checks every record of a batch.
#[pyfunction]
pub fn inspect_batch(
    py: Python<'_>,
    batch: PyBuffer<u8>,
    expanded_bytes_max: usize,
) -> PyResult<(i64, i64, bool)> {
    let batch = bytes_of(&batch)?;
    let inspect = || records::inspect(batch, expanded_bytes_max);
    let found = match expanded_bytes_max.max(batch.len()) < DETACH_BYTES {
        true => inspect(),
        false => py.detach(inspect),
    };
    let found = found.map_err(raised)?;
    Ok((found.timestamp_min, found.timestamp_max, found.lacks_key))
}

/// Assigns offsets and the append time to the batches of a topic segment, in place.
#[pyfunction]
pub fn place_batches(
    data: PyBuffer<u8>,
    start_offset: u64,
    end_offset: u64,
    has_offsets: bool,
    append_time_ms: Option<i64>,
) -> PyResult<Vec<(usize, u64)>> {
    let length = bytes_of(&data)?.len();
    if data.readonly() || length == 0 {
        return Err(PyValueError::new_err("the buffer is read-only or empty"));
    }
    // SAFETY: the buffer is contiguous and writable, and the GIL is held for as long as it is used.
    let bytes = unsafe { std::slice::from_raw_parts_mut(data.buf_ptr().cast(), length) };
    let segment = Placement {
        start_offset,
        end_offset,
        has_offsets,
        append_time_ms,
    };
    records::place(bytes, &segment).map_err(raised)
}

/// The newest offset of each key of a partition.
#[pyclass(module = "holdfast_native")]
pub struct KeyMap(records::KeyMap);

#[pymethods]
impl KeyMap {
    #[new]
    fn new(keys_max: usize, expanded_bytes_max: usize) -> Self {
        Self(records::KeyMap::new(keys_max, expanded_bytes_max))
    }

    fn __len__(&self) -> usize {
        self.0.keys()
    }

    fn add(&mut self, py: Python<'_>, data: PyBuffer<u8>) -> PyResult<bool> {
        let data = bytes_of(&data)?;
        py.detach(|| self.0.add(data)).map_err(raised)
    }

    fn clean(
        &self,
        py: Python<'_>,
        data: PyBuffer<u8>,
        tombstones_from: u64,
    ) -> PyResult<(Vec<u8>, u64, u64, i64, bool, u64)> {
        let data = bytes_of(&data)?;
        let cleaned = py.detach(|| self.0.clean(data, tombstones_from));
        let it = cleaned.map_err(raised)?;
        Ok((
            it.data,
            it.start_offset,
            it.end_offset,
            it.timestamp_max,
            it.has_tombstones,
            it.removed,
        ))
    }
}
