//! Pins and unpins memory without the interpreter's lock, which pyverbs would hold.

use std::io;
use std::os::fd::RawFd;
use std::sync::Arc;

use holdfast_client::Deregister;
use holdfast_verbs::{Access, BorrowedDomain, DmaBufRange, Registration};
use pyo3::exceptions::PyOSError;
use pyo3::prelude::*;

use crate::owners::Owner;

/// A protection domain of pyverbs'.
#[pyclass(frozen, module = "holdfast_native")]
pub struct RdmaDomain(Arc<BorrowedDomain>);

#[pymethods]
impl RdmaDomain {
    #[new]
    fn new(address: usize, owner: Py<PyAny>) -> PyResult<Self> {
        // SAFETY: that is this function's contract in Python.
        let domain = unsafe { BorrowedDomain::new(address, Box::new(Owner::new(owner))) };
        Ok(Self(domain?))
    }

    fn register(
        &self,
        py: Python<'_>,
        address: usize,
        nbytes: usize,
        readonly: bool,
    ) -> PyResult<RdmaRegistration> {
        let access = access(readonly);
        // SAFETY: as above; the kernel refuses what is no memory.
        RdmaRegistration::of(py.detach(|| unsafe { self.0.register(address, nbytes, access) }))
    }

    fn register_dma_buf(
        &self,
        py: Python<'_>,
        descriptor: RawFd,
        offset: u64,
        address: u64,
        nbytes: usize,
        readonly: bool,
    ) -> PyResult<RdmaRegistration> {
        let range = DmaBufRange {
            descriptor,
            offset,
            bytes: nbytes,
            address,
        };
        let access = access(readonly);
        // SAFETY: as above; the kernel refuses what is no dma-buf.
        RdmaRegistration::of(py.detach(|| unsafe { self.0.register_dma_buf(range, access) }))
    }

    fn close(&self, py: Python<'_>) {
        py.detach(|| self.0.give_back());
    }
}

fn access(readonly: bool) -> Access {
    match readonly {
        true => Access::RemoteRead,
        false => Access::Remote,
    }
}

/// Memory that data nodes can reach.
#[pyclass(frozen, module = "holdfast_native")]
pub struct RdmaRegistration {
    native: Arc<Registration>,
    process: u32,
}

#[pymethods]
impl RdmaRegistration {
    #[getter]
    pub(crate) fn rkey(&self) -> u32 {
        self.native.remote_key()
    }

    fn close(&self, py: Python<'_>) {
        py.detach(|| self.native.end());
    }
}

impl RdmaRegistration {
    fn of(registration: io::Result<Registration>) -> PyResult<Self> {
        // Not by `?`, which makes a MemoryError of the limit on locked memory.
        let registration = registration
            .map_err(|error| PyOSError::new_err((error.raw_os_error(), error.to_string())))?;
        Ok(Self {
            native: Arc::new(registration),
            process: std::process::id(),
        })
    }

    /// What a region keeps. One that is never closed may end under the client's lock, and leaves
    /// the work to whoever lets go of its memory.
    pub(crate) fn into_deregister(this: Py<Self>) -> Deregister {
        let native = Arc::downgrade(&this.get().native);
        let owner = Owner::new(this.into_any());
        Box::new(move || {
            if let Some(native) = native.upgrade() {
                native.end();
            }
            drop(owner);
        })
    }
}

impl Drop for RdmaRegistration {
    fn drop(&mut self) {
        if self.process == std::process::id() {
            Python::attach(|py| self.close(py));
        } else {
            // It is the parent's, and so are the threads that may hold its locks.
            std::mem::forget(Arc::clone(&self.native));
        }
    }
}
