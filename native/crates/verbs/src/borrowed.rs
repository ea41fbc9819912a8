//! Registers memory in a protection domain that another library has made (docs/decisions/0023).

use std::collections::HashSet;
use std::io;
use std::os::fd::RawFd;
use std::sync::{Arc, PoisonError, RwLock};

use holdfast_sync::Mutex;

use crate::Access;
use crate::ffi::{Mr, Pd};
use crate::library::Library;

/// A part of a dma-buf, such as one that a GPU's driver has exported.
#[derive(Debug, Clone, Copy)]
pub struct DmaBufRange {
    /// The dma-buf. A registration keeps a reference of its own.
    pub descriptor: RawFd,
    /// Where the part begins in the dma-buf.
    pub offset: u64,
    /// Its size.
    pub bytes: usize,
    /// The address by which peers name its first byte, at the same place in a page as `offset`.
    pub address: u64,
}

/// Somebody else's protection domain, until it is given back. Any thread may call anything.
pub struct BorrowedDomain {
    library: &'static Library,
    /// Address of the domain; read-locked while the library works in it.
    pd: RwLock<Option<usize>>,
    /// Addresses of its memory regions.
    regions: Mutex<HashSet<usize>>,
    _owner: Box<dyn Send + Sync>,
}

impl BorrowedDomain {
    /// Borrows the `ibv_pd` at `address`.
    ///
    /// # Safety
    /// `libibverbs.so.1` has made it, and it lasts until [`Self::give_back`] or the end of `owner`.
    ///
    /// # Errors
    /// The library is not there.
    pub unsafe fn new(address: usize, owner: Box<dyn Send + Sync>) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            library: Library::get().map_err(io::Error::other)?,
            pd: RwLock::new(Some(address)),
            regions: Mutex::default(),
            _owner: owner,
        }))
    }

    /// Waits until `bytes` bytes at `address` are pinned and known to the device.
    ///
    /// # Safety
    /// As [`crate::Domain::register`].
    ///
    /// # Errors
    /// The system's words, or that the domain was given back.
    pub unsafe fn register(
        self: &Arc<Self>,
        address: usize,
        bytes: usize,
        access: Access,
    ) -> io::Result<Registration> {
        // SAFETY: the domain is open, and the caller vouches for the memory.
        self.register_by(|pd| Ok(unsafe { self.library.register(pd, address as _, bytes, access) }))
    }

    /// Waits until a range of a dma-buf is known to the device.
    ///
    /// # Safety
    /// Nobody may rely on bytes that other machines may write.
    ///
    /// # Errors
    /// As [`Self::register`]; `ENOSYS` if libibverbs has no `ibv_reg_dmabuf_mr`.
    pub unsafe fn register_dma_buf(
        self: &Arc<Self>,
        range: DmaBufRange,
        access: Access,
    ) -> io::Result<Registration> {
        self.register_by(|pd| {
            // SAFETY: the domain is open.
            let region = unsafe { self.library.register_dma_buf(pd, range, access) };
            region.ok_or_else(|| io::Error::from_raw_os_error(libc::ENOSYS))
        })
    }

    /// Keeps the domain open while `register` runs, which returns a new region or null.
    fn register_by(
        self: &Arc<Self>,
        register: impl FnOnce(*mut Pd) -> io::Result<*mut Mr>,
    ) -> io::Result<Registration> {
        let lent = self.pd.read().unwrap_or_else(PoisonError::into_inner);
        let pd = lent.ok_or_else(|| io::Error::other("the device is closed"))? as *mut Pd;
        let region = register(pd)?;
        // SAFETY: null, or made just now.
        let made = unsafe { region.as_ref() }.ok_or_else(io::Error::last_os_error)?;
        self.regions.lock().insert(region as usize);
        Ok(Registration {
            domain: Arc::clone(self),
            region: Mutex::new(Some(region as usize)),
            remote_key: made.rkey,
        })
    }

    /// Waits for what is under way and ends every registration, so that its maker may close it.
    pub fn give_back(&self) {
        let mut lent = self.pd.write().unwrap_or_else(PoisonError::into_inner);
        *lent = None;
        let regions = self.regions.lock().clone();
        regions.into_iter().for_each(|it| self.deregister(it));
    }

    /// Its caller has locked `pd`.
    fn deregister(&self, region: usize) {
        let is_registered = self.regions.lock().remove(&region);
        if is_registered {
            // SAFETY: made by `register`, and ended by the one thread that took it off the list.
            unsafe { (self.library.ibv_dereg_mr)(region as *mut Mr) };
        }
    }
}

/// Memory that a device reaches, until this is ended or dropped, or its domain is given back.
pub struct Registration {
    domain: Arc<BorrowedDomain>,
    region: Mutex<Option<usize>>,
    remote_key: u32,
}

impl Registration {
    /// What opens it to other machines.
    #[must_use]
    pub fn remote_key(&self) -> u32 {
        self.remote_key
    }

    /// Returns when the device has let go of the memory, whoever has ended it.
    pub fn end(&self) {
        let mut region = self.region.lock();
        if let Some(region) = region.take() {
            let _lent = self
                .domain
                .pd
                .read()
                .unwrap_or_else(PoisonError::into_inner);
            self.domain.deregister(region);
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.end();
    }
}
