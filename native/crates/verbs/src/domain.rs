use std::io;
use std::net::Ipv6Addr;
use std::ptr::NonNull;
use std::sync::Arc;

use crate::device::OpenDevice;
use crate::ffi::{Mr, Pd};
use crate::queue_pair::path;
use crate::{DeviceLimits, Port, PortEvent, Priority, VerbsError, events};

/// The access rights of registered memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Only local work requests may access the memory.
    Local,
    /// Peers that have the remote key may also read and write it, if their queue pair allows.
    Remote,
    /// Peers that have the remote key may read it, and the device never writes to it.
    RemoteRead,
}

const ACCESS_LOCAL_WRITE: i32 = 1;
const ACCESS_REMOTE_WRITE: i32 = 1 << 1;
const ACCESS_REMOTE_READ: i32 = 1 << 2;

impl Access {
    pub(crate) fn flags(self) -> i32 {
        match self {
            Self::Local => ACCESS_LOCAL_WRITE,
            Self::Remote => ACCESS_LOCAL_WRITE | ACCESS_REMOTE_WRITE | ACCESS_REMOTE_READ,
            Self::RemoteRead => ACCESS_REMOTE_READ,
        }
    }
}

/// An open device with one protection domain. Queue pairs can only access memory that is registered
/// in their own domain.
#[derive(Debug)]
pub struct Domain {
    pub(crate) device: OpenDevice,
    pub(crate) pd: NonNull<Pd>,
}

// SAFETY: libibverbs may be called from any thread.
unsafe impl Send for Domain {}
// SAFETY: libibverbs locks its shared state, so concurrent calls are safe.
unsafe impl Sync for Domain {}

impl Domain {
    /// Opens a device by its name.
    ///
    /// # Errors
    /// [`VerbsError`] when there is no library, no such device, or no access to it.
    pub fn open(device: &str) -> Result<Arc<Self>, VerbsError> {
        let device = OpenDevice::open(device)?;
        // SAFETY: the device context is open.
        let pd = unsafe { (device.library.ibv_alloc_pd)(device.context.as_ptr()) };
        let pd = device.checked("ibv_alloc_pd", pd)?;
        Ok(Arc::new(Self { device, pd }))
    }

    /// The device's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.device.name
    }

    /// What the device can do.
    #[must_use]
    pub fn limits(&self) -> DeviceLimits {
        self.device.limits
    }

    /// Returns the port events since the last call, without blocking. The kernel queues events
    /// without a limit, so a domain that stays open must call this regularly.
    #[must_use]
    pub fn take_events(&self) -> Vec<PortEvent> {
        // SAFETY: the device context is open.
        unsafe { events::take(self.device.library, self.device.context.as_ptr()) }
    }

    /// Resolves the next hop from `port` to a remote port, which blocks for a second if the peer
    /// does not answer. Connecting a queue pair to that peer afterwards does not block.
    ///
    /// # Errors
    /// [`VerbsError::Unreachable`].
    pub fn resolve(&self, port: &Port, gid: [u8; 16], lid: u16) -> Result<(), VerbsError> {
        let library = self.device.library;
        let mut path = path(port, gid, lid, Priority::default());
        // SAFETY: an open domain, and a structure of this frame.
        let handle = unsafe { (library.ibv_create_ah)(self.pd.as_ptr(), &raw mut path) };
        if handle.is_null() {
            return Err(VerbsError::Unreachable {
                source: io::Error::last_os_error(),
                device: port.device.clone(),
                own: port.address(),
                address: Ipv6Addr::from(gid).to_canonical(),
            });
        }
        // SAFETY: the address handle was just created, and nothing uses it.
        unsafe { (library.ibv_destroy_ah)(handle) };
        Ok(())
    }

    /// Registers `bytes` bytes at `address` with the device, until the returned region is dropped.
    ///
    /// # Safety
    /// The memory must stay mapped while it is registered. The caller must allow for writes to it
    /// by work requests and, with [`Access::Remote`], by peers.
    ///
    /// # Errors
    /// [`VerbsError::RegionTooLarge`], [`VerbsError::LockedMemory`], [`VerbsError::Call`].
    pub unsafe fn register(
        self: &Arc<Self>,
        address: *mut u8,
        bytes: usize,
        access: Access,
    ) -> Result<MemoryRegion, VerbsError> {
        let library = self.device.library;
        // SAFETY: the domain is open, and the caller keeps the memory mapped.
        let region = unsafe { library.register(self.pd.as_ptr(), address.cast(), bytes, access) };
        let bytes_max = self.limits().region_bytes_max;
        if region.is_null() && bytes as u64 > bytes_max {
            return Err(VerbsError::RegionTooLarge {
                device: self.name().to_owned(),
                bytes,
                bytes_max,
            });
        }
        if region.is_null() && io::Error::last_os_error().raw_os_error() == Some(libc::ENOMEM) {
            return Err(VerbsError::LockedMemory(self.name().to_owned()));
        }
        Ok(MemoryRegion {
            region: self.device.checked("ibv_reg_mr", region)?,
            domain: Arc::clone(self),
        })
    }
}

impl Drop for Domain {
    fn drop(&mut self) {
        // SAFETY: every resource in the domain keeps this value alive, so none is left.
        unsafe { (self.device.library.ibv_dealloc_pd)(self.pd.as_ptr()) };
    }
}

/// Memory that is registered with a device. Dropping this value deregisters it.
#[derive(Debug)]
pub struct MemoryRegion {
    region: NonNull<Mr>,
    domain: Arc<Domain>,
}

// SAFETY: it is only read until it is dropped, and the library may be called from any thread.
unsafe impl Send for MemoryRegion {}
// SAFETY: shared access only reads the region's keys.
unsafe impl Sync for MemoryRegion {}

impl MemoryRegion {
    /// Returns the key (lkey) with which local work requests access the region.
    #[must_use]
    pub fn local_key(&self) -> u32 {
        // SAFETY: registered for as long as this value lives.
        unsafe { self.region.as_ref().lkey }
    }

    /// Returns the key (rkey) with which peers access the region, if its rights allow that.
    #[must_use]
    pub fn remote_key(&self) -> u32 {
        // SAFETY: the region is registered for as long as this value lives.
        unsafe { self.region.as_ref().rkey }
    }
}

impl Drop for MemoryRegion {
    fn drop(&mut self) {
        // SAFETY: this value owns the registration, and ends it only here.
        unsafe { (self.domain.device.library.ibv_dereg_mr)(self.region.as_ptr()) };
    }
}
