//! Registers memory in a protection domain that another library has made (docs/decisions/0023).

use std::collections::HashSet;
use std::io;
use std::os::fd::RawFd;
use std::sync::{Arc, PoisonError, RwLock};

use holdfast_sync::Mutex;

use crate::ffi::{Mr, Pd};
use crate::library::Library;
use crate::{Access, PortEvent, events};

/// A part of a dma-buf, such as one that a GPU's driver has exported.
#[derive(Debug, Clone, Copy)]
pub struct DmaBufRange {
    /// The dma-buf. A registration keeps a reference of its own.
    pub descriptor: RawFd,
    /// Where the part begins in the dma-buf.
    pub offset: u64,
    /// The size of the range in bytes.
    pub bytes: usize,
    /// The address that peers use for the first byte. Its page offset must equal that of `offset`.
    pub address: u64,
}

/// A protection domain that another library owns. All methods are thread-safe.
pub struct BorrowedDomain {
    library: &'static Library,
    /// The address of the `ibv_pd`, or `None` once given back. It is read-locked while in use.
    pd: RwLock<Option<usize>>,
    /// Addresses of its memory regions.
    regions: Mutex<HashSet<usize>>,
    _owner: Box<dyn Send + Sync>,
}

impl BorrowedDomain {
    /// Borrows the `ibv_pd` at `address`.
    ///
    /// # Safety
    /// `libibverbs.so.1` must have created the domain, and it must stay valid until
    /// [`Self::give_back`] is called or `owner` is dropped.
    ///
    /// # Errors
    /// libibverbs cannot be loaded.
    pub unsafe fn new(address: usize, owner: Box<dyn Send + Sync>) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            library: Library::get().map_err(io::Error::other)?,
            pd: RwLock::new(Some(address)),
            regions: Mutex::default(),
            _owner: owner,
        }))
    }

    /// Registers `bytes` bytes at `address` with the device. Blocks while the pages are pinned.
    ///
    /// # Safety
    /// The same as for [`crate::Domain::register`].
    ///
    /// # Errors
    /// The registration fails, or the domain has been given back.
    pub unsafe fn register(
        self: &Arc<Self>,
        address: usize,
        bytes: usize,
        access: Access,
    ) -> io::Result<Registration> {
        // SAFETY: the domain is open, and the caller vouches for the memory.
        self.register_by(|pd| Ok(unsafe { self.library.register(pd, address as _, bytes, access) }))
    }

    /// Registers a range of a dma-buf with the device.
    ///
    /// # Safety
    /// The caller must allow for peers writing to the range at any time.
    ///
    /// # Errors
    /// As for [`Self::register`], and `ENOSYS` if libibverbs has no `ibv_reg_dmabuf_mr`.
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

    /// Returns a descriptor that is readable while the device has events, until the domain is
    /// given back.
    #[must_use]
    pub fn event_descriptor(&self) -> Option<RawFd> {
        let lent = self.pd.read().unwrap_or_else(PoisonError::into_inner);
        // SAFETY: the domain is open, and so is its context.
        lent.map(|pd| unsafe { (*(*(pd as *mut Pd)).context).async_fd })
    }

    /// The same as [`crate::Domain::take_events`].
    #[must_use]
    pub fn take_events(&self) -> Vec<PortEvent> {
        let lent = self.pd.read().unwrap_or_else(PoisonError::into_inner);
        // SAFETY: the domain is open, and so is its context.
        let take = |pd| unsafe { events::take(self.library, (*(pd as *mut Pd)).context) };
        lent.map(take).unwrap_or_default()
    }

    /// Keeps the domain open while `register` runs, which returns a new region or null.
    fn register_by(
        self: &Arc<Self>,
        register: impl FnOnce(*mut Pd) -> io::Result<*mut Mr>,
    ) -> io::Result<Registration> {
        let lent = self.pd.read().unwrap_or_else(PoisonError::into_inner);
        let pd = lent.ok_or_else(|| io::Error::other("the device is closed"))? as *mut Pd;
        let region = register(pd)?;
        // SAFETY: the pointer is null or points to a region that was just registered.
        let made = unsafe { region.as_ref() }.ok_or_else(io::Error::last_os_error)?;
        self.regions.lock().insert(region as usize);
        Ok(Registration {
            domain: Arc::clone(self),
            region: Mutex::new(Some(region as usize)),
            remote_key: made.rkey,
        })
    }

    /// Waits for running calls and deregisters all regions, so that the domain can be closed.
    pub fn give_back(&self) {
        let mut lent = self.pd.write().unwrap_or_else(PoisonError::into_inner);
        *lent = None;
        let regions = self.regions.lock().clone();
        regions.into_iter().for_each(|it| self.deregister(it));
    }

    /// Deregisters a region, unless that is already done. The caller must hold the `pd` lock.
    fn deregister(&self, region: usize) {
        let is_registered = self.regions.lock().remove(&region);
        if is_registered {
            // SAFETY: the region is registered, and only this thread removed it from the set.
            unsafe { (self.library.ibv_dereg_mr)(region as *mut Mr) };
        }
    }
}

/// A memory registration. It lasts until it is ended or dropped, or its domain is given back.
pub struct Registration {
    domain: Arc<BorrowedDomain>,
    region: Mutex<Option<usize>>,
    remote_key: u32,
}

impl Registration {
    /// Returns the key (rkey) with which peers access the memory.
    #[must_use]
    pub fn remote_key(&self) -> u32 {
        self.remote_key
    }

    /// Deregisters the memory. If another thread is already doing so, it waits for that thread.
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
