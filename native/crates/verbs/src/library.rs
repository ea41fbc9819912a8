use std::ffi::{CStr, c_char, c_int, c_uint, c_void};

use once_cell::race::OnceBox;

use crate::ffi::{
    AhAttr, AsyncEvent, CompChannel, Context, Cq, Device, DeviceAttr, Mr, Pd, PortAttr, Qp, QpAttr,
    QpInitAttr, Srq, SrqInitAttr,
};
use crate::{Access, DmaBufRange, VerbsError};

const ACCESS_RELAXED_ORDERING: c_uint = 1 << 20;

type RegisterWithOptions =
    unsafe extern "C" fn(*mut Pd, *mut c_void, usize, u64, c_uint) -> *mut Mr;

type RegisterDmaBuf = unsafe extern "C" fn(*mut Pd, u64, usize, u64, c_int, c_int) -> *mut Mr;

macro_rules! library {
    ($($name:ident: fn($($argument:ty),*) $(-> $result:ty)?;)+) => {
        #[allow(non_snake_case)]
        pub(crate) struct Library {
            $(pub(crate) $name: unsafe extern "C" fn($($argument),*) $(-> $result)?,)+
            /// Missing before rdma-core 28.
            ibv_reg_mr_iova2: Option<RegisterWithOptions>,
            /// Missing before rdma-core 34.
            ibv_reg_dmabuf_mr: Option<RegisterDmaBuf>,
        }

        impl Library {
            fn open() -> Result<Self, String> {
                // SAFETY: the names end with zero. The library's initialisers are trusted, as those
                // of every library that is linked.
                let handle = unsafe { libc::dlopen(c"libibverbs.so.1".as_ptr(), libc::RTLD_NOW) };
                if handle.is_null() {
                    return Err(last_error());
                }
                $(
                    let name = concat!(stringify!($name), "\0");
                    // SAFETY: the name ends with zero, and the handle is never closed.
                    let symbol = unsafe { libc::dlsym(handle, name.as_ptr().cast()) };
                    if symbol.is_null() {
                        return Err(last_error());
                    }
                    // SAFETY: the library's stable interface gives this function this type.
                    let $name = unsafe {
                        std::mem::transmute::<*mut c_void, unsafe extern "C" fn($($argument),*) $(-> $result)?>(symbol)
                    };
                )+
                // SAFETY: the library's ABI gives the symbol this type. Null becomes `None`.
                let ibv_reg_mr_iova2 = unsafe {
                    let symbol = libc::dlsym(handle, c"ibv_reg_mr_iova2".as_ptr());
                    std::mem::transmute::<*mut c_void, Option<RegisterWithOptions>>(symbol)
                };
                // SAFETY: the library's ABI gives the symbol this type. Null becomes `None`.
                let ibv_reg_dmabuf_mr = unsafe {
                    let symbol = libc::dlsym(handle, c"ibv_reg_dmabuf_mr".as_ptr());
                    std::mem::transmute::<*mut c_void, Option<RegisterDmaBuf>>(symbol)
                };
                Ok(Self { $($name,)+ ibv_reg_mr_iova2, ibv_reg_dmabuf_mr })
            }
        }
    };
}

library! {
    ibv_get_device_list: fn(*mut c_int) -> *mut *mut Device;
    ibv_free_device_list: fn(*mut *mut Device);
    ibv_get_device_name: fn(*mut Device) -> *const c_char;
    ibv_open_device: fn(*mut Device) -> *mut Context;
    ibv_close_device: fn(*mut Context) -> c_int;
    ibv_query_device: fn(*mut Context, *mut DeviceAttr) -> c_int;
    ibv_query_port: fn(*mut Context, u8, *mut PortAttr) -> c_int;
    ibv_get_async_event: fn(*mut Context, *mut AsyncEvent) -> c_int;
    ibv_ack_async_event: fn(*mut AsyncEvent);
    ibv_alloc_pd: fn(*mut Context) -> *mut Pd;
    ibv_dealloc_pd: fn(*mut Pd) -> c_int;
    ibv_reg_mr: fn(*mut Pd, *mut c_void, usize, c_int) -> *mut Mr;
    ibv_dereg_mr: fn(*mut Mr) -> c_int;
    ibv_create_comp_channel: fn(*mut Context) -> *mut CompChannel;
    ibv_destroy_comp_channel: fn(*mut CompChannel) -> c_int;
    ibv_create_cq: fn(*mut Context, c_int, *mut c_void, *mut CompChannel, c_int) -> *mut Cq;
    ibv_destroy_cq: fn(*mut Cq) -> c_int;
    ibv_get_cq_event: fn(*mut CompChannel, *mut *mut Cq, *mut *mut c_void) -> c_int;
    ibv_ack_cq_events: fn(*mut Cq, c_uint);
    ibv_create_srq: fn(*mut Pd, *mut SrqInitAttr) -> *mut Srq;
    ibv_destroy_srq: fn(*mut Srq) -> c_int;
    ibv_create_ah: fn(*mut Pd, *mut AhAttr) -> *mut c_void;
    ibv_destroy_ah: fn(*mut c_void) -> c_int;
    ibv_create_qp: fn(*mut Pd, *mut QpInitAttr) -> *mut Qp;
    ibv_modify_qp: fn(*mut Qp, *mut QpAttr, c_int) -> c_int;
    ibv_destroy_qp: fn(*mut Qp) -> c_int;
    ibv_wc_status_str: fn(c_uint) -> *const c_char;
}

impl Library {
    /// The library, opened at the first call.
    pub(crate) fn get() -> Result<&'static Self, VerbsError> {
        static LIBRARY: OnceBox<Result<Library, String>> = OnceBox::new();
        let opened = LIBRARY.get_or_init(|| Box::new(Self::open()));
        opened
            .as_ref()
            .map_err(|why| VerbsError::Library(why.clone()))
    }

    /// Registers memory with relaxed PCIe ordering, where that is supported. Returns null on
    /// failure.
    ///
    /// Relaxed ordering is safe because memory is read only after a completion, which still implies
    /// that all earlier writes are visible (`ibv_reg_mr(3)`).
    ///
    /// # Safety
    /// `pd` is open; for the memory, see [`crate::Domain::register`].
    pub(crate) unsafe fn register(
        &self,
        pd: *mut Pd,
        address: *mut c_void,
        bytes: usize,
        access: Access,
    ) -> *mut Mr {
        let relaxed = access.flags().cast_unsigned() | ACCESS_RELAXED_ORDERING;
        // SAFETY: the caller vouches for the domain and the memory.
        unsafe {
            match self.ibv_reg_mr_iova2 {
                Some(register) => register(pd, address, bytes, address as u64, relaxed),
                None => (self.ibv_reg_mr)(pd, address, bytes, access.flags()),
            }
        }
    }

    /// Registers a range of a dma-buf, with relaxed ordering as in [`Self::register`]. Returns null
    /// on failure, and `None` if the library is too old.
    ///
    /// # Safety
    /// `pd` is open.
    pub(crate) unsafe fn register_dma_buf(
        &self,
        pd: *mut Pd,
        range: DmaBufRange,
        access: Access,
    ) -> Option<*mut Mr> {
        let register = self.ibv_reg_dmabuf_mr?;
        let relaxed = access.flags() | ACCESS_RELAXED_ORDERING.cast_signed();
        let DmaBufRange {
            descriptor,
            offset,
            bytes,
            address,
        } = range;
        // SAFETY: the caller vouches for the domain, and the kernel checks the rest.
        Some(unsafe { register(pd, offset, bytes, address, descriptor, relaxed) })
    }
}

fn last_error() -> String {
    // SAFETY: the text, if there is one, is this thread's until its next call.
    let text = unsafe { libc::dlerror() };
    if text.is_null() {
        return "the dynamic linker gave no reason".to_owned();
    }
    // SAFETY: not null, so it is a text that ends with zero.
    unsafe { CStr::from_ptr(text) }
        .to_string_lossy()
        .into_owned()
}
