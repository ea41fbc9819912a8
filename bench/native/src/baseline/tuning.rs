//! Gives the baselines the same optimizations as the data path of Holdfast: huge pages, a receive
//! low-water mark, and sending pages by reference.

use std::io::{Error, ErrorKind, Read, Result};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::ptr::null_mut;

const TIMEOUT_MS: libc::c_int = 60_000;
const LOW_WATER_BYTES: usize = 512 << 10;
const UNSENT_BYTES_MAX: usize = 64 << 10;

/// Allocates zeroed memory, backed by huge pages if the kernel can provide them.
pub(crate) fn huge_memory(bytes: usize) -> Vec<u8> {
    let mut memory = vec![0u8; bytes];
    // SAFETY: the call has no preconditions.
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
    let skip = memory.as_ptr().align_offset(page_bytes).min(bytes);
    let pages = &mut memory[skip..];
    // SAFETY: advice about memory that this function owns.
    unsafe { libc::madvise(pages.as_mut_ptr().cast(), pages.len(), libc::MADV_HUGEPAGE) };
    memory
}

/// How a stream is read. Except with `Plain`, the reader wakes only when 512 KiB have arrived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reader {
    Plain,
    /// Uses blocking reads, which is fastest if the sender passes pages by reference.
    LowWater,
    /// Reads until the socket is empty and then polls, which is fastest if the sender copies.
    Draining,
}

/// Reads `total` bytes, `chunk` at a time, into `memory`, which is used as a ring.
pub(crate) fn read_stream(
    stream: &mut TcpStream,
    memory: &mut [u8],
    total: usize,
    chunk: usize,
    reader: Reader,
) -> Result<()> {
    let (mut left, mut at, mut mark) = (total, 0, 1);
    while left > 0 {
        let bytes = chunk.min(left);
        // A low-water mark above the number of remaining bytes would stall the read.
        let is_long = reader != Reader::Plain && left >= bytes + LOW_WATER_BYTES;
        let wanted = if is_long { LOW_WATER_BYTES } else { 1 };
        if wanted != mark {
            set_option(stream, libc::SOL_SOCKET, libc::SO_RCVLOWAT, wanted)?;
            mark = wanted;
        }
        if at + bytes > memory.len() {
            at = 0;
        }
        let mut read = bytes;
        if is_long && reader == Reader::Draining {
            read = read_or_wait(stream, &mut memory[at..at + bytes])?;
        } else {
            stream.read_exact(&mut memory[at..at + bytes])?;
        }
        at += read;
        left -= read;
    }
    Ok(())
}

/// Reads what has arrived, and waits for the low-water mark if that empties the socket.
fn read_or_wait(stream: &TcpStream, buffer: &mut [u8]) -> Result<usize> {
    let (fd, bytes) = (stream.as_raw_fd(), buffer.len());
    // SAFETY: the buffer is borrowed for the call.
    let read = match check(unsafe {
        libc::recv(fd, buffer.as_mut_ptr().cast(), bytes, libc::MSG_DONTWAIT)
    }) {
        Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
        Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
        other => other?,
    };
    let mut readable = libc::pollfd {
        fd,
        events: libc::POLLIN,
        revents: 0,
    };
    // SAFETY: `readable` is a local variable that outlives the call.
    if read < bytes && unsafe { libc::poll(&raw mut readable, 1, TIMEOUT_MS) } == 0 {
        return Err(ErrorKind::TimedOut.into());
    }
    Ok(read)
}

/// Sends pages by reference, through a pipe.
pub(crate) struct Splicer<'a> {
    stream: &'a TcpStream,
    reader: std::io::PipeReader,
    writer: std::io::PipeWriter,
}

impl<'a> Splicer<'a> {
    pub(crate) fn new(stream: &'a TcpStream) -> Result<Self> {
        let (reader, writer) = std::io::pipe()?;
        // SAFETY: a plain call on an open descriptor.
        check(unsafe { libc::fcntl(writer.as_raw_fd(), libc::F_SETPIPE_SZ, 1 << 20) } as isize)?;
        set_option(
            stream,
            libc::IPPROTO_TCP,
            libc::TCP_NOTSENT_LOWAT,
            UNSENT_BYTES_MAX,
        )?;
        Ok(Self {
            stream,
            reader,
            writer,
        })
    }

    pub(crate) fn write_all(&self, mut bytes: &[u8]) -> Result<()> {
        let (from, to) = (self.reader.as_raw_fd(), self.stream.as_raw_fd());
        while !bytes.is_empty() {
            let piece = libc::iovec {
                iov_base: bytes.as_ptr().cast_mut().cast(),
                iov_len: bytes.len(),
            };
            // SAFETY: the bytes are borrowed, and the kernel only reads them.
            let mut piped =
                check(unsafe { libc::vmsplice(self.writer.as_raw_fd(), &raw const piece, 1, 0) })?;
            bytes = &bytes[piped..];
            while piped > 0 {
                // SAFETY: a plain call on two open descriptors.
                piped -=
                    check(unsafe { libc::splice(from, null_mut(), to, null_mut(), piped, 0) })?;
            }
        }
        Ok(())
    }
}

impl Drop for Splicer<'_> {
    fn drop(&mut self) {
        // Zero restores the system's default.
        let _ = set_option(self.stream, libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, 0);
    }
}

fn set_option(
    stream: &TcpStream,
    level: libc::c_int,
    name: libc::c_int,
    value: usize,
) -> Result<()> {
    let value = value as libc::c_int;
    let (address, bytes) = (
        (&raw const value).cast(),
        size_of_val(&value) as libc::socklen_t,
    );
    // SAFETY: `address` points to the local `value`, and `bytes` is its size.
    check(unsafe { libc::setsockopt(stream.as_raw_fd(), level, name, address, bytes) } as isize)?;
    Ok(())
}

fn check(result: isize) -> Result<usize> {
    usize::try_from(result).map_err(|_| Error::last_os_error())
}
