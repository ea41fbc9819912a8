//! `Segments`, which describe where the bytes of each block are in the client's memory.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_client::{Plane, Segments as NativeSegments};
use holdfast_wire::limits::KEYS_PER_REQUEST_MAX;
use pyo3::buffer::{PyBuffer, PyUntypedBuffer};
use pyo3::prelude::*;
use pyo3::types::{PyInt, PyList, PyRange, PyTuple};

use crate::errors::{SegmentsError, raised};
use crate::owners::release_left_behind;
use crate::region::Region;

/// Where the bytes of each block of a batch lie.
#[pyclass(frozen, module = "holdfast_native")]
pub struct Segments {
    native: Option<Arc<NativeSegments>>,
}

/// (region, base, block_stride, runs, run_stride, run_bytes)
type PlaneTuple<'py> = (Bound<'py, Region>, i64, i64, usize, i64, usize);

#[pymethods]
impl Segments {
    #[new]
    fn new(py: Python<'_>, planes: Vec<PlaneTuple<'_>>, indices: PyBuffer<i64>) -> PyResult<Self> {
        release_left_behind(py);
        if !indices.is_c_contiguous() || indices.dimensions() != 1 {
            return Err(SegmentsError::new_err(format!(
                "indices must be a C-contiguous int64 array of 1 dimension, not {}",
                indices.dimensions()
            )));
        }
        let planes = planes
            .into_iter()
            .map(
                |(region, base, block_stride, runs, run_stride, run_bytes)| Plane {
                    region: Arc::clone(region.get().native()),
                    base,
                    block_stride,
                    runs,
                    run_stride,
                    run_bytes,
                },
            )
            .collect();
        let native = NativeSegments::new(planes, indices.to_vec(py)?)
            .map_err(|error| raised(error.into()))?;
        Ok(Self {
            native: Some(Arc::new(native)),
        })
    }

    /// The fast path of `Region.blocks`. Returns `None` for any unusual or invalid input. The
    /// caller then takes the general path, which handles the input or raises an error.
    #[staticmethod]
    fn plain(
        region: &Region,
        block_bytes: &Bound<'_, PyAny>,
        indices: &Bound<'_, PyAny>,
        offset_bytes: &Bound<'_, PyAny>,
    ) -> Option<Self> {
        let region = region.native();
        let block_bytes = plain_integer(block_bytes).filter(|bytes| *bytes > 0)?;
        let base = plain_integer(offset_bytes).filter(|base| *base >= 0)?;
        let indices = plain_indices(indices).filter(|indices| !indices.is_empty())?;
        if region.closed() || base as usize > region.nbytes() {
            return None;
        }
        let plane = Plane {
            region: Arc::clone(region),
            base,
            block_stride: block_bytes,
            runs: 1,
            run_stride: 0,
            run_bytes: block_bytes as usize,
        };
        let native = NativeSegments::new(vec![plane], indices).ok()?;
        Some(Self {
            native: Some(Arc::new(native)),
        })
    }

    #[getter]
    fn blocks(&self) -> usize {
        self.native().blocks()
    }

    #[getter]
    fn block_bytes(&self) -> usize {
        self.native().block_bytes()
    }

    fn acquire(&self) -> PyResult<()> {
        self.native().acquire().map_err(raised)
    }

    fn release(&self) {
        self.native().release();
    }

    fn copy_from(
        &self,
        py: Python<'_>,
        first_block: i64,
        source: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        let source = PyUntypedBuffer::get(source)?;
        if !source.is_c_contiguous() {
            return Err(SegmentsError::new_err("the source is not C-contiguous"));
        }
        let (address, bytes) = (source.buf_ptr() as usize, source.len_bytes());
        let segments = self.native();
        // SAFETY: `source` keeps its contiguous bytes mapped until this function returns.
        py.detach(|| unsafe { segments.copy_from(first_block, address as *const u8, bytes) })
            .map_err(raised)
    }

    fn device_checksums(&self) -> Vec<u32> {
        let held = self.native().device_checksums().unwrap_or_default();
        held.iter().map(|it| it.load(Ordering::Relaxed)).collect()
    }

    fn set_device_checksums(&self, checksums: Vec<u32>) -> PyResult<()> {
        let held = self.native().device_checksums().unwrap_or_default();
        if held.len() != checksums.len() {
            return Err(SegmentsError::new_err(format!(
                "got {} checksums for {} blocks in device memory; pass one per block",
                checksums.len(),
                held.len()
            )));
        }
        for (place, checksum) in held.iter().zip(checksums) {
            place.store(checksum, Ordering::Relaxed);
        }
        Ok(())
    }
}

impl Segments {
    /// Returns the native segments, which exist until this object is deallocated.
    pub fn native(&self) -> &Arc<NativeSegments> {
        match &self.native {
            Some(native) => native,
            None => unreachable!("segments are taken apart only when they are deallocated"),
        }
    }
}

/// An `int` that fits in 64 bits; not a `bool`, nor another subclass.
fn plain_integer(value: &Bound<'_, PyAny>) -> Option<i64> {
    value.cast_exact::<PyInt>().ok()?.extract().ok()
}

/// Indices in a list, a tuple, a range, or a one-dimensional array of int64.
fn plain_indices(indices: &Bound<'_, PyAny>) -> Option<Vec<i64>> {
    if let Ok(list) = indices.cast_exact::<PyList>() {
        return list.iter().map(|index| plain_integer(&index)).collect();
    }
    if indices.is_exact_instance_of::<PyTuple>() || indices.is_exact_instance_of::<PyRange>() {
        if indices.len().ok()? > KEYS_PER_REQUEST_MAX as usize {
            return None;
        }
        let items = indices.try_iter().ok()?;
        return items.map(|index| plain_integer(&index.ok()?)).collect();
    }
    let buffer = PyBuffer::<i64>::get(indices).ok()?;
    // A buffer whose format names a byte order takes the general path, through numpy.
    let is_plain = buffer.dimensions() == 1 && buffer.format().to_bytes().len() == 1;
    is_plain.then(|| buffer.to_vec(indices.py()).ok())?
}

impl Drop for Segments {
    fn drop(&mut self) {
        self.native = None;
        // Deallocation holds the GIL, so the regions' memory can be released right away.
        Python::attach(release_left_behind);
    }
}
