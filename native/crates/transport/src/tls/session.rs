//! The TLS state of one stream. It keeps the promises of a nonblocking socket, on which
//! edge-triggered callers rely: a short read means that nothing is left to read, and a short write
//! that the socket is full.

use std::io::{self, IoSlice, Read, Write};
use std::ops::Range;
use std::os::fd::RawFd;

use rustls::Connection;

use crate::IoVector;
use crate::stream::{receive, send};

/// Ciphertext that is encrypted before it is passed to the socket, and so the most that waits.
const WRITE_BYTES: usize = 256 << 10;
/// Ciphertext that is read at a time. rustls alone would make a system call for every 4 KiB.
const READ_BYTES: usize = 64 << 10;
/// More than a record: the part of one that a session may hold after a short read.
pub(crate) const READ_AHEAD_BYTES_MAX: u64 = 32 << 10;

#[derive(Debug)]
pub(crate) struct Session {
    connection: Connection,
    received: Vec<u8>,
    /// The part of `received` that rustls has not seen.
    unread: Range<usize>,
}

impl Session {
    pub(crate) fn new(mut connection: Connection) -> Self {
        connection.set_buffer_limit(Some(WRITE_BYTES));
        Self {
            connection,
            received: vec![0; READ_BYTES],
            unread: 0..0,
        }
    }

    /// Fills `pieces` with plaintext as far as it has arrived, and advances the handshake.
    ///
    /// # Safety
    /// Every piece must be memory that is valid for writes and used by nobody else meanwhile.
    pub(crate) unsafe fn read(&mut self, socket: RawFd, pieces: &[IoVector]) -> io::Result<usize> {
        let mut total = 0;
        let result = (pieces.iter().filter(|piece| piece.bytes() > 0)).try_for_each(|piece| {
            // SAFETY: the caller vouches for the memory.
            let target = unsafe { std::slice::from_raw_parts_mut(piece.address(), piece.bytes()) };
            self.read_exact(socket, target, &mut total)
        });
        // This sends the handshake's next message or an alert. A failure shows in the next call.
        let _ = self.flush(socket);
        match result {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(error),
            // Frames have lengths, so a stream that ends without `close_notify` hides nothing.
            Err(error) if total == 0 && error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
            _ => Ok(total),
        }
    }

    fn read_exact(
        &mut self,
        socket: RawFd,
        target: &mut [u8],
        total: &mut usize,
    ) -> io::Result<()> {
        let mut filled = 0;
        while filled < target.len() {
            match self.connection.reader().read(&mut target[filled..]) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(bytes) => {
                    filled += bytes;
                    *total += bytes;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.decrypt(socket)?,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Passes more ciphertext to rustls.
    fn decrypt(&mut self, socket: RawFd) -> io::Result<()> {
        if self.unread.is_empty() {
            self.unread = 0..receive(socket, &mut self.received)?;
            if self.unread.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let mut ciphertext = &self.received[self.unread.clone()];
        self.unread.start += self.connection.read_tls(&mut ciphertext)?;
        match self.connection.process_new_packets() {
            Ok(_) => Ok(()),
            Err(error) => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("TLS failed: {error}"),
            )),
        }
    }

    /// Encrypts and sends `pieces` until the socket is full. The last bytes that it takes may have
    /// to wait for [`Session::flush`].
    ///
    /// # Safety
    /// Every piece must be memory that is valid for reads.
    pub(crate) unsafe fn write(&mut self, socket: RawFd, pieces: &[IoVector]) -> io::Result<usize> {
        let slice = |piece: &IoVector| {
            // SAFETY: the caller vouches for the memory.
            IoSlice::new(unsafe { std::slice::from_raw_parts(piece.address(), piece.bytes()) })
        };
        let filled = pieces.iter().filter(|piece| piece.bytes() > 0);
        let mut slices: Vec<IoSlice<'_>> = filled.map(slice).collect();
        let (mut rest, mut total) = (slices.as_mut_slice(), 0);
        while self.flush(socket)? && !rest.is_empty() {
            let taken = self.connection.writer().write_vectored(rest)?;
            if taken == 0 {
                break;
            }
            IoSlice::advance_slices(&mut rest, taken);
            total += taken;
        }
        if total == 0 && !rest.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(total)
    }

    pub(crate) fn has_unsent(&self) -> bool {
        self.connection.wants_write()
    }

    /// Sends waiting ciphertext. Returns false if the socket is full.
    pub(crate) fn flush(&mut self, socket: RawFd) -> io::Result<bool> {
        while self.connection.wants_write() {
            match self.connection.write_tls(&mut Socket(socket)) {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}

/// The socket as rustls writes to it, without SIGPIPE.
struct Socket(RawFd);

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let pieces: Vec<IoVector> = slices.iter().map(|slice| IoVector::of(slice)).collect();
        // SAFETY: the slices are borrowed for the call.
        unsafe { send(self.0, &pieces) }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
