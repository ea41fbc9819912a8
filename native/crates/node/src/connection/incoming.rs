//! The receive buffer of a connection, and the parsing of frames from it.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;

use holdfast_transport::{DESCRIPTORS_PER_MESSAGE_MAX, Family, Stream};
use holdfast_wire::{HEADER_BYTES, Header, WireError};

/// The size of the receive buffer. It grows only for a larger frame.
const BUFFER_BYTES: usize = 64 << 10;
/// The limit on received file descriptors whose `Offer` has not been handled. It allows for the
/// descriptors of one read, plus those of a frame that has arrived only in part.
const UNCLAIMED_MAX: usize = 2 * DESCRIPTORS_PER_MESSAGE_MAX;
/// The largest frame body that is accepted before the handshake completes, in bytes.
const HELLO_BODY_BYTES_MAX: u32 = 1024;

/// One whole frame in the buffer.
pub(crate) struct Frame {
    pub(crate) header: Header,
    /// Where its body lies in the buffer that [`Incoming::take_buffer`] hands out.
    pub(crate) body: Range<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadResult {
    /// This many bytes were read, and the socket may hold more.
    Bytes(usize),
    /// This many bytes were read, and the socket is now empty.
    Drained(usize),
    /// The peer has closed its side of the connection.
    End,
}

/// The bytes that a connection has received but not yet parsed.
#[derive(Default)]
pub(crate) struct Incoming {
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    takes_descriptors: bool,
    descriptors: VecDeque<OwnedFd>,
    arrived: Vec<OwnedFd>,
}

impl Incoming {
    /// Returns the next frame, if it has arrived completely.
    pub(crate) fn next_frame(&mut self, authenticated: bool) -> Result<Option<Frame>, WireError> {
        let Some(head) = self.buffer[self.start..self.end].first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let (header, check) = Header::decode(head)?;
        if !authenticated && header.body_bytes > HELLO_BODY_BYTES_MAX {
            return Err(WireError::OverLimit {
                what: "body of a hello",
                value: u64::from(header.body_bytes),
                limit: u64::from(HELLO_BODY_BYTES_MAX),
            });
        }
        let body_start = self.start + HEADER_BYTES;
        let body = body_start..body_start + header.body_bytes as usize;
        if body.end > self.end {
            return Ok(None);
        }
        Header::verify(head, check, &self.buffer[body.clone()])?;
        self.start = body.end;
        Ok(Some(Frame { header, body }))
    }

    pub(crate) fn has_rest(&self) -> bool {
        self.start != self.end
    }

    /// Lends the buffer, so that a frame can be handled in place; see [`Incoming::put_back`].
    pub(crate) fn take_buffer(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.buffer)
    }

    /// Takes the lent buffer back.
    pub(crate) fn put_back(&mut self, buffer: Vec<u8>) {
        self.buffer = buffer;
    }

    /// Takes the reactor's buffer for a turn, unless this connection still has one.
    pub(crate) fn borrow_buffer(&mut self, spare: &mut Vec<u8>) {
        if self.buffer.is_empty() {
            self.buffer = std::mem::take(spare);
        }
    }

    /// Gives the buffer to the reactor if nothing is left in it, so idle connections have none.
    pub(crate) fn return_buffer(&mut self, spare: &mut Vec<u8>) {
        if !self.has_rest() && !self.buffer.is_empty() {
            (self.start, self.end) = (0, 0);
            *spare = std::mem::take(&mut self.buffer);
        }
    }

    /// Starts accepting file descriptors from the peer. Until then the kernel drops them, because
    /// an unauthenticated peer could send one whose `close` blocks forever.
    pub(crate) fn take_descriptors(&mut self) {
        self.takes_descriptors = true;
    }

    /// Returns the oldest unclaimed file descriptor, which belongs to the next `Offer`.
    pub(crate) fn take_descriptor(&mut self) -> Option<OwnedFd> {
        self.descriptors.pop_front()
    }

    /// Reads from the socket. With `exact`, the read stops at the end of the current frame, because
    /// the payload that may follow must be read directly into its slots.
    pub(crate) fn read(&mut self, stream: &Stream, exact: bool) -> io::Result<ReadResult> {
        let frame_bytes = self.frame_bytes();
        self.make_room(frame_bytes);
        let limit = if exact {
            self.start + frame_bytes
        } else {
            self.buffer.len()
        };
        let buffer = &mut self.buffer[self.end..limit];
        let wanted = buffer.len();
        let read = match stream.family() {
            Family::Unix if self.takes_descriptors => {
                stream.read_with_descriptors(buffer, &mut self.arrived)?
            }
            _ => stream.read(buffer)?,
        };
        self.descriptors.extend(self.arrived.drain(..));
        if self.descriptors.len() > UNCLAIMED_MAX {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "received more file descriptors than region offers",
            ));
        }
        self.end += read;
        Ok(match read {
            0 => ReadResult::End,
            // A short read proves that a TCP socket is empty. A Unix socket may have more, because
            // its reads also stop at attached descriptors.
            _ if read < wanted && stream.family() == Family::Tcp => ReadResult::Drained(read),
            _ => ReadResult::Bytes(read),
        })
    }

    pub(crate) fn discard(&mut self) {
        (self.start, self.end) = (0, 0);
        self.takes_descriptors = false;
        self.descriptors.clear();
    }

    /// Returns the size of the partial frame, or the header size if the header is incomplete.
    /// [`Incoming::next_frame`] has already validated a complete header.
    fn frame_bytes(&self) -> usize {
        match self.buffer[self.start..self.end].first_chunk::<4>() {
            Some(length) if self.end - self.start >= HEADER_BYTES => {
                HEADER_BYTES + u32::from_le_bytes(*length) as usize
            }
            _ => HEADER_BYTES,
        }
    }

    fn make_room(&mut self, frame_bytes: usize) {
        if self.start > 0
            && (self.start == self.end || self.start + frame_bytes > self.buffer.len())
        {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
        let needed = frame_bytes.max(BUFFER_BYTES);
        if self.end == 0 && self.buffer.len() > BUFFER_BYTES && needed == BUFFER_BYTES {
            // Large bodies are rare, so shrink the buffer back to its normal size.
            self.buffer.truncate(BUFFER_BYTES);
            self.buffer.shrink_to_fit();
        }
        if self.buffer.len() < needed {
            self.buffer.resize(needed, 0);
        } else if self.end == self.buffer.len() {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
    }
}
