//! Sends memory without copying it: its pages go into a pipe (`vmsplice`) and from there to the
//! socket (`splice`). The kernel then neither allocates nor fills buffers on the sender's core.

use std::io;
use std::mem::zeroed;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::stream::{check, retry};
use crate::{IO_VECTORS_MAX, IoVector, Stream};

/// The capacity of all pipes of one process. All programs of a user share a budget of 64 MiB for pipes
/// (`fs.pipe-user-pages-soft`), and their pipes shrink once it is used up.
const PIPES_BYTES_MAX: usize = 4 << 20;

static PIPES_BYTES: AtomicUsize = AtomicUsize::new(0);

/// A pipe that holds references to memory pages until they are spliced into a socket.
///
/// The kernel reads those pages until the peer has received them, which can be long after
/// [`PagePipe::send`] has returned. To stop that, reset the connection.
#[derive(Debug)]
pub struct PagePipe {
    reader: OwnedFd,
    writer: OwnedFd,
    capacity_bytes: usize,
    bytes: usize,
}

impl PagePipe {
    /// Creates a pipe. Returns `None` if it would exceed the process's pipe budget, or the kernel
    /// refuses. By default, Linux grants unprivileged processes 1 MiB per pipe
    /// (`fs.pipe-max-size`).
    #[must_use]
    pub fn open(capacity_bytes: usize) -> Option<Self> {
        let mut ends = [0; 2];
        // SAFETY: the array is owned by this frame.
        check(unsafe { libc::pipe2(ends.as_mut_ptr(), libc::O_NONBLOCK | libc::O_CLOEXEC) })
            .ok()?;
        let others_bytes = PIPES_BYTES.fetch_add(capacity_bytes, Ordering::Relaxed);
        let is_allowed = others_bytes + capacity_bytes <= PIPES_BYTES_MAX;
        // SAFETY: the kernel has just made both descriptors for this function.
        let [reader, writer] = ends.map(|end| unsafe { OwnedFd::from_raw_fd(end) });
        let pipe = Self {
            reader,
            writer,
            capacity_bytes,
            bytes: 0,
        };
        let capacity = libc::c_int::try_from(capacity_bytes).ok()?;
        // SAFETY: a plain call on a descriptor that `pipe` owns.
        (is_allowed && unsafe { libc::fcntl(ends[1], libc::F_SETPIPE_SZ, capacity) } >= 0)
            .then_some(pipe)
    }

    /// Whether everything has been passed to the socket.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Takes as many bytes of `pieces` as fit, in order, and returns their number.
    ///
    /// # Safety
    /// Every piece must be valid for reads. The peer receives what the memory holds when the kernel
    /// reads it, not what it holds now.
    ///
    /// # Errors
    /// The kernel cannot refer to this kind of memory, or a sandbox forbids the call.
    pub unsafe fn fill(&mut self, pieces: &[IoVector]) -> io::Result<usize> {
        let count = pieces.len().min(IO_VECTORS_MAX);
        let (writer, flags) = (self.writer.as_raw_fd(), libc::SPLICE_F_NONBLOCK);
        // SAFETY: the caller vouches for the memory; IoVector is laid out as iovec.
        let taken =
            retry(|| unsafe { libc::vmsplice(writer, pieces.as_ptr().cast(), count, flags) })?;
        self.bytes += taken;
        Ok(taken)
    }

    /// Passes pages to the stream until none is left or the stream is full. Never raises SIGPIPE.
    ///
    /// # Errors
    /// What broke the connection.
    ///
    /// # Panics
    /// The stream uses TLS.
    pub fn send(&mut self, stream: &Stream) -> io::Result<()> {
        assert!(!stream.is_encrypted(), "pages would bypass TLS");
        let (from, to) = (self.reader.as_raw_fd(), stream.as_raw_fd());
        without_sigpipe(|| {
            while self.bytes > 0 {
                let (bytes, flags) = (self.bytes, libc::SPLICE_F_NONBLOCK);
                // SAFETY: a plain call on two open descriptors.
                match retry(|| unsafe {
                    libc::splice(from, null_mut(), to, null_mut(), bytes, flags)
                }) {
                    Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                    Ok(sent) => self.bytes -= sent,
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        })
    }
}

impl Drop for PagePipe {
    fn drop(&mut self) {
        PIPES_BYTES.fetch_sub(self.capacity_bytes, Ordering::Relaxed);
    }
}

/// `splice` has no `MSG_NOSIGNAL`, so the signal is blocked, and discarded if the call failed.
fn without_sigpipe(call: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    // SAFETY: the sets and the timeout are owned by this frame, and all zeroes is a valid value
    // for each. Only this thread's mask changes, and it is restored.
    unsafe {
        let (mut sigpipe, mut before): (libc::sigset_t, libc::sigset_t) = (zeroed(), zeroed());
        libc::sigemptyset(&raw mut sigpipe);
        libc::sigaddset(&raw mut sigpipe, libc::SIGPIPE);
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const sigpipe, &raw mut before);
        let result = call();
        if result.is_err() {
            let at_once: libc::timespec = zeroed();
            libc::sigtimedwait(&raw const sigpipe, null_mut(), &raw const at_once);
        }
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const before, null_mut());
        result
    }
}
