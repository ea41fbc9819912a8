//! Conversion of keys from Python, and functions that compute block ids and checksums.

use holdfast_client::Keys;
use holdfast_wire::SpaceKey;
use holdfast_wire::limits::KEYS_PER_REQUEST_MAX;
use pyo3::buffer::PyUntypedBuffer;
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyTuple};

use crate::buffers::bytes_of;
use crate::errors::exactly;

/// The length of the longest key that `HeldKeys::plain` accepts.
const PLAIN_KEY_BYTES_MAX: usize = 64;

/// The keys of a call, together with the Python objects that own their memory.
pub enum HeldKeys<'py> {
    /// Keys of equal length in one `uint8[n, key_bytes]` array.
    Packed {
        buffer: PyUntypedBuffer,
        key_bytes: usize,
    },
    /// One Python `bytes` object per key.
    List(Vec<Bound<'py, PyBytes>>),
}

impl<'py> HeldKeys<'py> {
    /// Takes a C-contiguous `uint8[n, key_bytes]` buffer, or a sequence of bytes.
    pub fn take(keys: &Bound<'py, PyAny>) -> PyResult<Self> {
        if keys.is_instance_of::<PyList>() || keys.is_instance_of::<PyTuple>() {
            return Self::take_sequence(keys);
        }
        match PyUntypedBuffer::get(keys) {
            Ok(buffer) => Self::take_buffer(buffer),
            Err(_) => Self::take_sequence(keys),
        }
    }

    /// Takes the keys on the fast path. Returns `None` unless they are short, fit in one request,
    /// and come as a list or a `uint8` array.
    pub fn plain(keys: &Bound<'py, PyAny>) -> Option<Self> {
        if let Ok(list) = keys.cast_exact::<PyList>() {
            if list.len() > KEYS_PER_REQUEST_MAX as usize {
                return None;
            }
            let plain_key = |key: Bound<'py, PyAny>| {
                let key = key.cast_into::<PyBytes>().ok()?;
                let is_plain = (1..=PLAIN_KEY_BYTES_MAX).contains(&key.as_bytes().len());
                is_plain.then_some(key)
            };
            return list
                .iter()
                .map(plain_key)
                .collect::<Option<_>>()
                .map(Self::List);
        }
        let buffer = PyUntypedBuffer::get(keys).ok()?;
        let is_plain = buffer.format().to_bytes() == b"B"
            && buffer.dimensions() == 2
            && buffer.shape()[0] <= KEYS_PER_REQUEST_MAX as usize
            && (1..=PLAIN_KEY_BYTES_MAX).contains(&buffer.shape()[1])
            && buffer.is_c_contiguous();
        is_plain.then(|| Self::Packed {
            key_bytes: buffer.shape()[1],
            buffer,
        })
    }

    fn take_buffer(buffer: PyUntypedBuffer) -> PyResult<Self> {
        if buffer.dimensions() != 2 || buffer.item_size() != 1 || !buffer.is_c_contiguous() {
            return Err(PyValueError::new_err(format!(
                "packed keys must be a C-contiguous uint8 array of shape (keys, key_bytes), \
                 not {} dimensions of {}-byte items",
                buffer.dimensions(),
                buffer.item_size()
            )));
        }
        let key_bytes = buffer.shape()[1];
        if key_bytes == 0 && buffer.shape()[0] > 0 {
            return Err(PyValueError::new_err(
                "the keys have 0 bytes; a key needs at least 1 byte",
            ));
        }
        Ok(Self::Packed { buffer, key_bytes })
    }

    fn take_sequence(keys: &Bound<'py, PyAny>) -> PyResult<Self> {
        let mut list = Vec::with_capacity(keys.len().unwrap_or(0));
        for key in keys.try_iter()? {
            let key = key?;
            let bytes = key.cast_into::<PyBytes>().map_err(|error| {
                PyTypeError::new_err(format!(
                    "keys must be bytes or a uint8[n, key_bytes] array: {error}"
                ))
            })?;
            list.push(bytes);
        }
        Ok(Self::List(list))
    }

    /// Runs `work` on the keys with the GIL released.
    pub fn detached<T: Send>(&self, py: Python<'py>, work: impl FnOnce(Keys<'_>) -> T + Send) -> T {
        match self {
            Self::Packed { buffer, key_bytes } => {
                let bytes = bytes_of(buffer).expect("packed keys were checked to be contiguous");
                let key_bytes = (*key_bytes).max(1);
                py.detach(|| work(Keys::Packed { bytes, key_bytes }))
            }
            Self::List(keys) => {
                // The slices stay valid without the GIL: `self` holds these immutable objects.
                let list: Vec<&[u8]> = keys.iter().map(|key| key.as_bytes()).collect();
                py.detach(|| work(Keys::List(&list)))
            }
        }
    }
}

/// Returns the 16-byte block ids of the keys, concatenated.
#[pyfunction]
pub fn block_ids<'py>(
    py: Python<'py>,
    cluster: &[u8],
    tenant: u32,
    space: u32,
    keys: &Bound<'py, PyAny>,
) -> PyResult<Bound<'py, PyBytes>> {
    let key = SpaceKey::new(&exactly("cluster", cluster)?, tenant, space);
    let keys = HeldKeys::take(keys)?;
    let ids = keys.detached(py, |keys| keys.ids(&key));
    Ok(PyBytes::new(py, ids.as_flattened()))
}

/// CRC-32C (Castagnoli) of a C-contiguous buffer.
#[pyfunction]
pub fn crc32c(py: Python<'_>, data: &Bound<'_, PyAny>) -> PyResult<u32> {
    let buffer = PyUntypedBuffer::get(data)?;
    let bytes = bytes_of(&buffer)?;
    Ok(py.detach(|| holdfast_checksum::crc32c(bytes)))
}
