//! The asynchronous events of a device (`ibv_get_async_event(3)`).

use std::ffi::c_uint;
use std::mem::zeroed;

use crate::ffi::{AsyncEvent, Context};
use crate::library::Library;

const DEVICE_FATAL: c_uint = 8;
const PORT_ACTIVE: c_uint = 9;
const PORT_ERR: c_uint = 10;

/// The port number that stands for the device itself. Real ports count from 1.
pub const WHOLE_DEVICE: u8 = 0;

/// A port, or [`WHOLE_DEVICE`], has failed or has become active.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PortEvent {
    /// The port's number.
    pub port: u8,
    /// Whether the port has failed.
    pub is_down: bool,
}

/// Describes the failure of a port or of [`WHOLE_DEVICE`], and what to do about it.
#[must_use]
pub fn port_failure(device: &str, port: u8) -> String {
    match port {
        WHOLE_DEVICE => format!("RDMA device {device} was reset or removed: see the kernel's log"),
        _ => format!("RDMA port {device}:{port} is down: check its cable and its switch port"),
    }
}

/// Reads all pending events without blocking, and returns those of ports and of the device.
/// The failure of a queue pair is left out, because its completions report that.
///
/// # Safety
/// `context` is open.
pub(crate) unsafe fn take(library: &Library, context: *mut Context) -> Vec<PortEvent> {
    let mut events = Vec::new();
    // SAFETY: the caller vouches for the context, and the event is plain data of this frame.
    unsafe {
        libc::fcntl((*context).async_fd, libc::F_SETFL, libc::O_NONBLOCK);
        let mut event: AsyncEvent = zeroed();
        while (library.ibv_get_async_event)(context, &raw mut event) == 0 {
            // Destroying a queue blocks until all its events are acknowledged.
            (library.ibv_ack_async_event)(&raw mut event);
            let port = match event.event_type {
                DEVICE_FATAL => WHOLE_DEVICE,
                PORT_ACTIVE | PORT_ERR => event.port_num as u8,
                _ => continue,
            };
            let is_down = event.event_type != PORT_ACTIVE;
            events.push(PortEvent { port, is_down });
        }
    }
    events
}
