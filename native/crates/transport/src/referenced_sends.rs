//! Sends memory by reference (`MSG_ZEROCOPY`), and reports when the kernel has released it.
//!
//! The kernel numbers a socket's zero-copy sends from 0, and reports finished ranges of them in the
//! socket's error queue. See `msg_zerocopy.rst` in its documentation.

use std::collections::VecDeque;
use std::io;
use std::mem::{size_of, size_of_val, zeroed};
use std::os::fd::AsRawFd;

use crate::stream::{retry, send_with, set_option};
use crate::{Family, IoVector, Stream};

const SO_ZEROCOPY: libc::c_int = 60;
const ORIGIN_ZEROCOPY: u8 = 5;
/// The report code for a send that the kernel copied after all, as it does on loopback and for
/// devices without scatter-gather.
const CODE_COPIED: u8 = 1;

/// A stream's zero-copy sends that the kernel has not released yet. Each holds a caller's value,
/// such as a pin, that keeps the sent memory unchanged.
#[derive(Debug)]
pub struct ReferencedSends<T> {
    /// Whether zero-copy sends work and are worthwhile on this stream, or `None` before the first.
    is_usable: Option<bool>,
    /// The number of the first of `sends`.
    first: u32,
    /// Each send's value, and whether the kernel has released it.
    sends: VecDeque<(T, bool)>,
}

impl<T> Default for ReferencedSends<T> {
    fn default() -> Self {
        Self {
            is_usable: None,
            first: 0,
            sends: VecDeque::new(),
        }
    }
}

impl<T> ReferencedSends<T> {
    /// Returns whether to send by reference. It is false for TLS and Unix sockets, and once the
    /// kernel has said that it copies, which is then slower than a plain send.
    pub fn is_usable(&mut self, stream: &Stream) -> bool {
        *self.is_usable.get_or_insert_with(|| {
            stream.family() == Family::Tcp
                && !stream.is_encrypted()
                && set_option(stream.as_raw_fd(), libc::SOL_SOCKET, SO_ZEROCOPY, 1).is_ok()
        })
    }

    /// Works like [`Stream::write_from`]. It copies if the kernel refuses to refer to the memory,
    /// for example at the process's limit of locked memory.
    ///
    /// # Safety
    /// Every piece must be valid for reads. The peer receives what the memory holds when the kernel
    /// reads it, so it must not change until [`ReferencedSends::take_released`] returns `value`.
    ///
    /// # Errors
    /// `WouldBlock` when the kernel takes nothing now, or what broke the connection.
    pub unsafe fn write(
        &mut self,
        stream: &Stream,
        pieces: &[IoVector],
        value: T,
    ) -> io::Result<usize> {
        if self.is_usable(stream) {
            // SAFETY: the caller guarantees that the pieces stay valid until the send is released.
            match unsafe { send_with(stream.as_raw_fd(), pieces, libc::MSG_ZEROCOPY) } {
                Ok(0) => return Ok(0),
                Ok(bytes) => {
                    self.sends.push_back((value, false));
                    return Ok(bytes);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(error),
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => {}
                // If the connection is broken, the plain send says so.
                Err(_) => self.is_usable = Some(false),
            }
        }
        // SAFETY: the caller guarantees that the pieces are valid for reads.
        unsafe { stream.write_from(pieces) }
    }

    /// Returns the value of the oldest send that is not released.
    #[must_use]
    pub fn oldest(&self) -> Option<&T> {
        self.sends.front().map(|send| &send.0)
    }

    /// Returns the value of the newest unreleased send. It is kept as long as any earlier one.
    pub fn newest_mut(&mut self) -> Option<&mut T> {
        self.sends.back_mut().map(|send| &mut send.0)
    }

    /// Reads the kernel's reports, and returns the values of released sends, in order.
    pub fn take_released(&mut self, stream: &Stream) -> impl Iterator<Item = T> {
        while !self.sends.is_empty()
            && let Some(report) = next_report(stream)
        {
            if report.ee_origin != ORIGIN_ZEROCOPY {
                continue;
            }
            if report.ee_code & CODE_COPIED != 0 {
                self.is_usable = Some(false);
            }
            let from = report.ee_info.wrapping_sub(self.first) as usize;
            let count = report.ee_data.wrapping_sub(report.ee_info) as usize + 1;
            for send in self.sends.iter_mut().skip(from).take(count) {
                send.1 = true;
            }
        }
        let count = self.sends.iter().take_while(|send| send.1).count();
        self.first = self.first.wrapping_add(count as u32);
        self.sends.drain(..count).map(|send| send.0)
    }

    /// Resets the connection and drops its unsent data. The socket stays open, because only an open
    /// socket reports when the device has released the packets that it still holds.
    pub fn abort(&self, stream: &Stream) {
        // SAFETY: all zeroes is the address of family AF_UNSPEC, and this frame owns it. The call
        // fails only for a connection that has ended already.
        unsafe {
            let nowhere: libc::sockaddr = zeroed();
            let bytes = size_of::<libc::sockaddr>() as libc::socklen_t;
            libc::connect(stream.as_raw_fd(), &raw const nowhere, bytes);
        }
    }
}

fn next_report(stream: &Stream) -> Option<libc::sock_extended_err> {
    let mut control = [0u64; 16];
    // SAFETY: all zeroes is a valid message. Its only buffer is owned by this frame, and is aligned
    // and large enough for a report. The error queue of a socket without timestamps holds no other
    // control message.
    unsafe {
        let mut message: libc::msghdr = zeroed();
        message.msg_control = control.as_mut_ptr().cast();
        message.msg_controllen = size_of_val(&control) as _;
        retry(|| libc::recvmsg(stream.as_raw_fd(), &raw mut message, libc::MSG_ERRQUEUE)).ok()?;
        let header = libc::CMSG_FIRSTHDR(&raw const message).as_ref()?;
        Some(
            libc::CMSG_DATA(header)
                .cast::<libc::sock_extended_err>()
                .read_unaligned(),
        )
    }
}
