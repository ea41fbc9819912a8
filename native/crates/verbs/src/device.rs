use std::ffi::CStr;
use std::io;
use std::mem::zeroed;
use std::ptr::NonNull;

use crate::VerbsError;
use crate::ffi::{Context, DeviceAttr, PortAttr};
use crate::library::Library;

/// The limits of an RDMA device.
#[derive(Debug, Clone, Copy)]
pub struct DeviceLimits {
    /// The maximum number of outstanding work requests on one queue pair.
    pub work_max: u32,
    /// The maximum number of scatter/gather entries in one RDMA write or read.
    pub pieces_max: u32,
    /// The maximum number of entries in one completion queue.
    pub completions_max: u32,
    /// The most receives in one shared receive queue; `None` if the device has no such queues.
    pub shared_receives_max: Option<u32>,
    /// The maximum number of concurrent RDMA reads per queue pair, as responder or initiator.
    pub reads_max: u8,
    /// The size of the largest memory region (`max_mr_size`).
    pub region_bytes_max: u64,
}

#[derive(Debug)]
pub(crate) struct OpenDevice {
    pub(crate) library: &'static Library,
    pub(crate) name: String,
    pub(crate) context: NonNull<Context>,
    pub(crate) limits: DeviceLimits,
}

impl std::fmt::Debug for Library {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Library")
    }
}

// SAFETY: libibverbs may be called from any thread, and locks its shared state
// (ibv_open_device(3)).
unsafe impl Send for OpenDevice {}
// SAFETY: libibverbs locks its shared state, so concurrent calls are safe.
unsafe impl Sync for OpenDevice {}

impl OpenDevice {
    pub(crate) fn open(name: &str) -> Result<Self, VerbsError> {
        let library = Library::get()?;
        let context = open(library, name)?;
        let failed = |call, source| VerbsError::Call {
            call,
            device: name.to_owned(),
            source,
        };
        // SAFETY: plain data, filled in by the call.
        let mut attributes: DeviceAttr = unsafe { zeroed() };
        // SAFETY: a context that was just opened, and a structure of this frame.
        let result = unsafe { (library.ibv_query_device)(context.as_ptr(), &raw mut attributes) };
        let positive = |value: i32| u32::try_from(value).unwrap_or(0);
        let reads = attributes
            .max_qp_rd_atom
            .min(attributes.max_qp_init_rd_atom);
        let device = Self {
            library,
            name: name.to_owned(),
            context,
            limits: DeviceLimits {
                work_max: positive(attributes.max_qp_wr),
                pieces_max: positive(attributes.max_sge.min(attributes.max_sge_rd)).max(1),
                completions_max: positive(attributes.max_cqe),
                shared_receives_max: (attributes.max_srq > 0)
                    .then(|| positive(attributes.max_srq_wr)),
                reads_max: reads.clamp(1, 16) as u8,
                region_bytes_max: attributes.max_mr_size,
            },
        };
        match result {
            0 => Ok(device),
            code => Err(failed(
                "ibv_query_device",
                io::Error::from_raw_os_error(code),
            )),
        }
    }

    pub(crate) fn port(&self, port: u8) -> Result<PortAttr, VerbsError> {
        let mut attributes = PortAttr::default();
        // SAFETY: an open context, and a structure of this frame.
        let result = unsafe {
            (self.library.ibv_query_port)(self.context.as_ptr(), port, &raw mut attributes)
        };
        self.check("ibv_query_port", result)?;
        Ok(attributes)
    }

    /// Converts the return code of a libibverbs call into a `Result`.
    pub(crate) fn check(&self, call: &'static str, result: i32) -> Result<(), VerbsError> {
        match result {
            0 => Ok(()),
            // Some drivers return -1 and set `errno` instead of returning the error number.
            ..0 => Err(self.failed(call)),
            code => Err(VerbsError::Call {
                call,
                device: self.name.clone(),
                source: io::Error::from_raw_os_error(code),
            }),
        }
    }

    /// Converts the pointer that a libibverbs call returned into a `Result`. Null is an error.
    pub(crate) fn checked<T>(
        &self,
        call: &'static str,
        result: *mut T,
    ) -> Result<NonNull<T>, VerbsError> {
        NonNull::new(result).ok_or_else(|| self.failed(call))
    }

    fn failed(&self, call: &'static str) -> VerbsError {
        VerbsError::Call {
            call,
            device: self.name.clone(),
            source: io::Error::last_os_error(),
        }
    }
}

impl Drop for OpenDevice {
    fn drop(&mut self) {
        // SAFETY: every resource on the device keeps this value alive, so none is left.
        unsafe { (self.library.ibv_close_device)(self.context.as_ptr()) };
    }
}

fn open(library: &Library, name: &str) -> Result<NonNull<Context>, VerbsError> {
    let mut count = 0;
    // SAFETY: `count` outlives the call, and the list is only used before it is freed below.
    unsafe {
        let list = (library.ibv_get_device_list)(&raw mut count);
        if list.is_null() {
            return Err(VerbsError::NoDevice(name.to_owned()));
        }
        let mut result = Err(VerbsError::NoDevice(name.to_owned()));
        for place in 0..usize::try_from(count).unwrap_or(0) {
            let device = *list.add(place);
            let found = CStr::from_ptr((library.ibv_get_device_name)(device));
            if found.to_bytes() == name.as_bytes() {
                let context = (library.ibv_open_device)(device);
                result = NonNull::new(context).ok_or_else(|| VerbsError::Call {
                    call: "ibv_open_device",
                    device: name.to_owned(),
                    source: io::Error::last_os_error(),
                });
                break;
            }
        }
        (library.ibv_free_device_list)(list);
        result
    }
}
