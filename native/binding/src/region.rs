//! Regions: the memory of this process that gets and puts use.

use std::os::fd::{BorrowedFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_client::Region as NativeRegion;
use pyo3::buffer::PyUntypedBuffer;
use pyo3::exceptions::{PyOSError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyMemoryView;

use crate::errors::SegmentsError;
use crate::owners::{Owner, release_left_behind};

/// Memory of this process that blocks are read from and written to; holds its buffer.
#[pyclass(frozen, module = "holdfast_native")]
pub struct Region {
    native: Option<Arc<NativeRegion>>,
}

#[pymethods]
impl Region {
    #[new]
    #[pyo3(
        signature = (buffer, *, descriptor = -1, descriptor_offset = 0),
        text_signature = "(buffer, *, descriptor=-1, descriptor_offset=0)"
    )]
    fn new(
        py: Python<'_>,
        buffer: &Bound<'_, PyAny>,
        descriptor: RawFd,
        descriptor_offset: u64,
    ) -> PyResult<Self> {
        release_left_behind(py);
        let view = PyMemoryView::from(buffer)?;
        let buffer = PyUntypedBuffer::get(&view)?;
        if !buffer.is_c_contiguous() {
            return Err(SegmentsError::new_err(
                "the buffer is not C-contiguous; register its base array or a contiguous copy",
            ));
        }
        let (address, nbytes) = (buffer.buf_ptr() as usize, buffer.len_bytes());
        let readonly = buffer.readonly();
        let file = match descriptor {
            -1 => None,
            open => Some((duplicate(open)?, descriptor_offset)),
        };
        let owner = Owner::new(view.into_any().unbind());
        // SAFETY: the memoryview keeps the buffer exported, so its memory cannot move or be freed
        // until `owner` is dropped.
        let native = unsafe { NativeRegion::new(address, nbytes, readonly, Box::new(owner), file) };
        Ok(Self::of(native))
    }

    #[staticmethod]
    fn from_address(
        py: Python<'_>,
        address: usize,
        nbytes: usize,
        owner: Py<PyAny>,
        readonly: bool,
    ) -> PyResult<Self> {
        release_left_behind(py);
        if (address == 0 && nbytes > 0) || address.checked_add(nbytes).is_none() {
            return Err(PyValueError::new_err(format!(
                "cannot register {nbytes} bytes at {address:#x}: the address range is invalid"
            )));
        }
        let owner = Owner::new(owner);
        // SAFETY: the Python caller guarantees that `owner` keeps the memory alive.
        let native = unsafe { NativeRegion::new(address, nbytes, readonly, Box::new(owner), None) };
        Ok(Self::of(native))
    }

    #[staticmethod]
    #[pyo3(signature = (address, nbytes, owner, readonly = false))]
    fn on_device(
        py: Python<'_>,
        address: usize,
        nbytes: usize,
        owner: Py<PyAny>,
        readonly: bool,
    ) -> Self {
        release_left_behind(py);
        let owner = Box::new(Owner::new(owner));
        // SAFETY: the caller guarantees that `owner` keeps the memory alive.
        Self::of(unsafe { NativeRegion::on_device(address, nbytes, readonly, owner) })
    }

    fn mark_transient(&self) {
        self.native().mark_transient();
    }

    #[getter]
    fn address(&self) -> usize {
        self.native().address()
    }

    #[getter]
    fn nbytes(&self) -> usize {
        self.native().nbytes()
    }

    #[getter]
    fn readonly(&self) -> bool {
        self.native().readonly()
    }

    #[getter]
    fn closed(&self) -> bool {
        self.native().closed()
    }

    #[getter]
    fn pinning(&self) -> bool {
        self.native().is_pinning()
    }

    fn close(&self, py: Python<'_>, deadline_ms: u64) -> PyResult<bool> {
        let until = Instant::now() + Duration::from_millis(deadline_ms.min(1 << 40));
        let native = self.native();
        loop {
            let slice = until.min(Instant::now() + Duration::from_millis(100));
            let closed = py.detach(|| native.close(slice));
            release_left_behind(py);
            if closed || Instant::now() >= until {
                return Ok(closed);
            }
            py.check_signals()?;
        }
    }
}

impl Region {
    fn of(native: NativeRegion) -> Self {
        Self {
            native: Some(Arc::new(native)),
        }
    }

    /// Returns the native region, which exists until this object is deallocated.
    pub fn native(&self) -> &Arc<NativeRegion> {
        match &self.native {
            Some(native) => native,
            None => unreachable!("a region is taken apart only when it is deallocated"),
        }
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        self.native = None;
        // Deallocation holds the GIL, so the region's memory can be released right away.
        Python::attach(release_left_behind);
    }
}

fn duplicate(descriptor: RawFd) -> PyResult<OwnedFd> {
    if descriptor < 0 {
        return Err(PyValueError::new_err(format!(
            "descriptor is {descriptor}; it must be an open file, or -1 for none"
        )));
    }
    // SAFETY: the descriptor is borrowed only to duplicate it, which fails if it is not open.
    let borrowed = unsafe { BorrowedFd::borrow_raw(descriptor) };
    borrowed
        .try_clone_to_owned()
        .map_err(|error| PyOSError::new_err(format!("cannot use descriptor {descriptor}: {error}")))
}
