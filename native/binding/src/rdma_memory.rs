//! Registers and deregisters RDMA memory with the GIL released, which pyverbs does not do.

use std::io;
use std::os::fd::RawFd;
use std::sync::Arc;

use holdfast_client::Deregister;
use holdfast_verbs::{Access, BorrowedDomain, DmaBufRange, Registration, port_failure};
use pyo3::exceptions::PyOSError;
use pyo3::prelude::*;

use crate::owners::Owner;

/// An RDMA protection domain that is borrowed from pyverbs.
#[pyclass(frozen, module = "holdfast_native")]
pub struct RdmaDomain(Arc<BorrowedDomain>);

#[pymethods]
impl RdmaDomain {
    #[new]
    fn new(address: usize, owner: Py<PyAny>) -> PyResult<Self> {
        // SAFETY: the Python caller guarantees that `owner` keeps the domain at `address` alive.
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
        // SAFETY: the caller keeps the memory alive, and the kernel rejects an unmapped range.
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
        // SAFETY: the caller keeps the memory alive, and the kernel rejects an invalid dma-buf.
        RdmaRegistration::of(py.detach(|| unsafe { self.0.register_dma_buf(range, access) }))
    }

    #[getter]
    fn event_descriptor(&self) -> PyResult<RawFd> {
        let descriptor = self.0.event_descriptor();
        descriptor.ok_or_else(|| PyOSError::new_err("the device is closed"))
    }

    fn take_events(&self, device: &str) -> Vec<(u8, Option<String>)> {
        let events = self.0.take_events().into_iter();
        events
            .map(|it| (it.port, it.is_down.then(|| port_failure(device, it.port))))
            .collect()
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

/// Memory that is registered with an RDMA device, so that data nodes can access it.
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
        // A plain `?` would raise MemoryError for ENOMEM, which here means the locked-memory limit.
        let registration = registration
            .map_err(|error| PyOSError::new_err((error.raw_os_error(), error.to_string())))?;
        Ok(Self {
            native: Arc::new(registration),
            process: std::process::id(),
        })
    }

    /// Returns the callback with which a region deregisters its memory. A region that was never
    /// closed can drop the callback without calling it, while the client's lock is held. In that
    /// case, `release_left_behind` deregisters the memory later.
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
            // This is a forked child, so leak the parent's registration. Closing it could block
            // forever on a lock that another thread held during the fork.
            std::mem::forget(Arc::clone(&self.native));
        }
    }
}
