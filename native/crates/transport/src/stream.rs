use std::io;
use std::mem::{size_of, zeroed};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use holdfast_sync::Mutex;

use crate::descriptors;
use crate::io_vector::{IO_VECTORS_MAX, IoVector};
use crate::tls::Session;

/// The kind of socket that a stream uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Family {
    /// TCP over IPv4 or IPv6.
    Tcp,
    /// A Unix stream socket, which can carry descriptors.
    Unix,
}

/// Unix sockets do not tune their buffers as TCP does, and the default stalls a large payload.
const UNIX_SEND_BUFFER_BYTES: i32 = 2 << 20;

/// A nonblocking stream connection. Every call returns at once, with `WouldBlock` if it cannot
/// proceed.
///
/// With TLS, a write may accept bytes that the socket has no room for yet. The writer must then
/// call [`Stream::flush`] whenever the socket is writable and [`Stream::has_unsent`] is true.
#[derive(Debug)]
pub struct Stream {
    descriptor: OwnedFd,
    family: Family,
    tls: Option<Box<Mutex<Session>>>,
}

impl Stream {
    /// Starts connecting. Once the stream is writable, [`Stream::connect_result`] has the result.
    ///
    /// # Errors
    /// The kernel refuses the socket or the address at once.
    pub fn connect_tcp(address: SocketAddr) -> io::Result<Self> {
        let domain = if address.is_ipv4() {
            libc::AF_INET
        } else {
            libc::AF_INET6
        };
        let descriptor = socket(domain)?;
        // SAFETY: sockaddr_storage is plain data for which all zeroes is a valid value.
        let mut storage: libc::sockaddr_storage = unsafe { zeroed() };
        let bytes = encode_address(address, &mut storage);
        let stream = Self::from_descriptor(descriptor, Family::Tcp)?;
        stream.connect(&storage, bytes)?;
        Ok(stream)
    }

    /// Connects to a Unix socket without waiting. `WouldBlock` means that the listener's queue is
    /// full; the caller must then retry with a new stream.
    ///
    /// # Errors
    /// The path is too long for a socket, nobody listens there, or the kernel refuses.
    pub fn connect_unix(path: &Path) -> io::Result<Self> {
        let descriptor = socket(libc::AF_UNIX)?;
        // SAFETY: sockaddr_storage is plain data for which all zeroes is a valid value.
        let mut storage: libc::sockaddr_storage = unsafe { zeroed() };
        let bytes = encode_path(path, &mut storage)?;
        let stream = Self::from_descriptor(descriptor, Family::Unix)?;
        stream.connect(&storage, bytes)?;
        Ok(stream)
    }

    /// Takes over a connected (or connecting) socket and makes it nonblocking.
    ///
    /// # Errors
    /// The kernel refuses an option.
    pub fn from_descriptor(descriptor: OwnedFd, family: Family) -> io::Result<Self> {
        let raw = descriptor.as_raw_fd();
        // SAFETY: plain calls on a descriptor that this value owns.
        unsafe {
            let flags = check(libc::fcntl(raw, libc::F_GETFL))?;
            check(libc::fcntl(raw, libc::F_SETFL, flags | libc::O_NONBLOCK))?;
        }
        match family {
            Family::Tcp => set_option(raw, libc::IPPROTO_TCP, libc::TCP_NODELAY, 1)?,
            Family::Unix => set_option(
                raw,
                libc::SOL_SOCKET,
                libc::SO_SNDBUF,
                UNIX_SEND_BUFFER_BYTES,
            )?,
        }
        Ok(Self {
            descriptor,
            family,
            tls: None,
        })
    }

    pub(crate) fn with_session(mut self, session: Session) -> Self {
        self.tls = Some(Box::new(Mutex::new(session)));
        self
    }

    /// Whether it uses TLS. If so, nothing may be written to its descriptor directly.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// Whether bytes wait for [`Stream::flush`].
    #[must_use]
    pub fn has_unsent(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.lock().has_unsent())
    }

    /// Sends the bytes that wait. Returns false if the socket is full.
    ///
    /// # Errors
    /// What broke the connection.
    pub fn flush(&self) -> io::Result<bool> {
        let tls = self.tls.as_ref();
        tls.map_or(Ok(true), |tls| tls.lock().flush(self.as_raw_fd()))
    }

    /// Two connected Unix streams.
    ///
    /// # Errors
    /// The kernel refuses the pair.
    pub fn pair() -> io::Result<(Self, Self)> {
        let (one, other) = std::os::unix::net::UnixStream::pair()?;
        Ok((
            Self::from_descriptor(one.into(), Family::Unix)?,
            Self::from_descriptor(other.into(), Family::Unix)?,
        ))
    }

    fn connect(&self, storage: &libc::sockaddr_storage, bytes: usize) -> io::Result<()> {
        // SAFETY: the first `bytes` bytes of the storage are a socket address.
        let result = unsafe {
            libc::connect(
                self.as_raw_fd(),
                std::ptr::from_ref(storage).cast(),
                bytes as libc::socklen_t,
            )
        };
        match check(result) {
            Ok(_) => Ok(()),
            Err(error) if error.raw_os_error() == Some(libc::EINPROGRESS) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the socket's pending error, from the connection attempt or from a later failure.
    ///
    /// # Errors
    /// The error that the kernel kept for this socket (`SO_ERROR`).
    pub fn connect_result(&self) -> io::Result<()> {
        let mut code: libc::c_int = 0;
        let mut bytes = size_of::<libc::c_int>() as libc::socklen_t;
        // SAFETY: the result and its length are owned by this frame.
        check(unsafe {
            libc::getsockopt(
                self.as_raw_fd(),
                libc::SOL_SOCKET,
                libc::SO_ERROR,
                (&raw mut code).cast(),
                &raw mut bytes,
            )
        })?;
        if code == 0 {
            Ok(())
        } else {
            Err(io::Error::from_raw_os_error(code))
        }
    }

    /// Returns whether this is a TCP or a Unix stream.
    #[must_use]
    pub fn family(&self) -> Family {
        self.family
    }

    /// Returns the local and the peer IP address, or `None` for a Unix socket.
    ///
    /// # Errors
    /// A system call fails, for example for lack of file descriptors.
    pub fn addresses(&self) -> io::Result<Option<(IpAddr, IpAddr)>> {
        if self.family == Family::Unix {
            return Ok(None);
        }
        let stream = TcpStream::from(self.descriptor.try_clone()?);
        let own = stream.local_addr()?.ip().to_canonical();
        Ok(Some((own, stream.peer_addr()?.ip().to_canonical())))
    }

    /// Reads the available bytes into `buffer`. Returns 0 at the end of the stream.
    ///
    /// # Errors
    /// `WouldBlock` when no bytes are available, or the error that broke the connection.
    pub fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.is_encrypted() {
            // SAFETY: the buffer is borrowed for the call.
            return unsafe { self.read_into(&[IoVector::of_mut(buffer)]) };
        }
        receive(self.as_raw_fd(), buffer)
    }

    /// Reads what is there into `pieces` in order (at most [`IO_VECTORS_MAX`] of them).
    ///
    /// # Safety
    /// Every piece must be memory that is valid for writes and used by nobody else meanwhile.
    ///
    /// # Errors
    /// `WouldBlock` when nothing is there, or what broke the connection.
    pub unsafe fn read_into(&self, pieces: &[IoVector]) -> io::Result<usize> {
        if let Some(tls) = &self.tls {
            // SAFETY: the caller guarantees that the pieces are valid for writes and not aliased.
            return unsafe { tls.lock().read(self.as_raw_fd(), pieces) };
        }
        let count = pieces.len().min(IO_VECTORS_MAX) as libc::c_int;
        // SAFETY: the caller vouches for the memory; IoVector is laid out as iovec.
        retry(|| unsafe { libc::readv(self.as_raw_fd(), pieces.as_ptr().cast(), count) })
    }

    /// Writes what the kernel takes of `bytes`. Never raises SIGPIPE.
    ///
    /// # Errors
    /// `WouldBlock` when the kernel takes nothing now, or what broke the connection.
    pub fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_encrypted() {
            // SAFETY: the bytes are borrowed for the call.
            return unsafe { self.write_from(&[IoVector::of(bytes)]) };
        }
        // SAFETY: the bytes are borrowed for the call.
        retry(|| unsafe {
            libc::send(
                self.as_raw_fd(),
                bytes.as_ptr().cast(),
                bytes.len(),
                libc::MSG_NOSIGNAL,
            )
        })
    }

    /// Writes what the kernel takes of `pieces` in order (at most [`IO_VECTORS_MAX`] of them).
    /// Never raises SIGPIPE.
    ///
    /// # Safety
    /// Every piece must be memory that is valid for reads.
    ///
    /// # Errors
    /// `WouldBlock` when the kernel takes nothing now, or what broke the connection.
    pub unsafe fn write_from(&self, pieces: &[IoVector]) -> io::Result<usize> {
        // SAFETY: the caller guarantees that the pieces are valid for reads.
        unsafe {
            match &self.tls {
                Some(tls) => tls.lock().write(self.as_raw_fd(), pieces),
                None => send(self.as_raw_fd(), pieces),
            }
        }
    }

    /// Like [`Stream::write`]; `descriptor` travels with the first byte, so it has been sent as
    /// soon as this returns 1 or more. Unix only.
    ///
    /// # Errors
    /// `WouldBlock` when the kernel takes nothing now, or what broke the connection.
    pub fn write_with_descriptor(
        &self,
        bytes: &[u8],
        descriptor: BorrowedFd<'_>,
    ) -> io::Result<usize> {
        descriptors::send(self.as_raw_fd(), bytes, descriptor)
    }

    /// Like [`Stream::read`]; appends the descriptors that came with the bytes, in order. One
    /// call never returns the descriptors of two messages.
    ///
    /// # Errors
    /// `WouldBlock` when nothing is there, `InvalidData` when a message carried more than
    /// [`crate::DESCRIPTORS_PER_MESSAGE_MAX`] descriptors, or what broke the connection.
    pub fn read_with_descriptors(
        &self,
        buffer: &mut [u8],
        descriptors: &mut Vec<OwnedFd>,
    ) -> io::Result<usize> {
        descriptors::receive(self.as_raw_fd(), buffer, descriptors)
    }

    /// Makes closing the socket reset the connection and discard its unsent data.
    pub fn reset_on_close(&self) {
        let linger = libc::linger {
            l_onoff: 1,
            l_linger: 0,
        };
        // SAFETY: the value is owned by this frame and its length is given. A failure only means
        // that the kernel holds the bytes a while longer.
        unsafe {
            libc::setsockopt(
                self.as_raw_fd(),
                libc::SOL_SOCKET,
                libc::SO_LINGER,
                (&raw const linger).cast(),
                size_of::<libc::linger>() as libc::socklen_t,
            );
        }
    }

    /// Limits what a TCP socket queues beyond the data in flight (`TCP_NOTSENT_LOWAT`, tcp(7)).
    pub fn limit_unsent(&self, bytes: u32) {
        let (level, name) = (libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT);
        // Ignore errors: Unix sockets reject the option, and it is only an optimization.
        let _ = set_option(self.as_raw_fd(), level, name, bytes as i32);
    }

    /// Shuts down the sending direction. The peer reads the remaining data and then end of file.
    pub fn shutdown_write(&self) {
        // SAFETY: a plain call on a descriptor that this value owns. A failure means that the
        // connection is gone already, which is what was wanted.
        unsafe { libc::shutdown(self.as_raw_fd(), libc::SHUT_WR) };
    }
}

impl AsRawFd for Stream {
    fn as_raw_fd(&self) -> RawFd {
        self.descriptor.as_raw_fd()
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

impl From<TcpStream> for Stream {
    /// Wraps a connected TCP stream, and makes it nonblocking.
    fn from(stream: TcpStream) -> Self {
        // Ignore errors: whatever makes these calls fail also fails the first read or write.
        let _ = stream.set_nonblocking(true);
        let _ = stream.set_nodelay(true);
        Self {
            descriptor: stream.into(),
            family: Family::Tcp,
            tls: None,
        }
    }
}

pub(crate) fn receive(socket: RawFd, buffer: &mut [u8]) -> io::Result<usize> {
    // SAFETY: the buffer is borrowed for the call.
    retry(|| unsafe { libc::recv(socket, buffer.as_mut_ptr().cast(), buffer.len(), 0) })
}

/// # Safety
/// Every piece must be memory that is valid for reads.
pub(crate) unsafe fn send(socket: RawFd, pieces: &[IoVector]) -> io::Result<usize> {
    // SAFETY: the caller guarantees that the pieces are valid for reads.
    unsafe { send_with(socket, pieces, 0) }
}

/// # Safety
/// Every piece must be memory that is valid for reads.
pub(crate) unsafe fn send_with(
    socket: RawFd,
    pieces: &[IoVector],
    flags: libc::c_int,
) -> io::Result<usize> {
    // SAFETY: msghdr is plain data for which all zeroes is a valid value.
    let mut message: libc::msghdr = unsafe { zeroed() };
    message.msg_iov = pieces.as_ptr().cast_mut().cast();
    message.msg_iovlen = pieces.len().min(IO_VECTORS_MAX) as _;
    // SAFETY: the caller vouches for the memory; IoVector is laid out as iovec.
    retry(|| unsafe { libc::sendmsg(socket, &raw const message, flags | libc::MSG_NOSIGNAL) })
}

pub(crate) fn check(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(result)
    }
}

pub(crate) fn socket(domain: libc::c_int) -> io::Result<OwnedFd> {
    let kind = libc::SOCK_STREAM | libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC;
    // SAFETY: a plain call; the descriptor it returns is owned by nobody else.
    unsafe { Ok(OwnedFd::from_raw_fd(check(libc::socket(domain, kind, 0))?)) }
}

pub(crate) fn set_option(
    descriptor: RawFd,
    level: libc::c_int,
    name: libc::c_int,
    value: libc::c_int,
) -> io::Result<()> {
    // SAFETY: the value is owned by this frame and its length is given.
    check(unsafe {
        libc::setsockopt(
            descriptor,
            level,
            name,
            (&raw const value).cast(),
            size_of::<libc::c_int>() as libc::socklen_t,
        )
    })?;
    Ok(())
}

/// Writes `address` into `storage`; returns its length.
pub(crate) fn encode_address(address: SocketAddr, storage: &mut libc::sockaddr_storage) -> usize {
    match address {
        SocketAddr::V4(address) => {
            // SAFETY: sockaddr_storage is large enough and aligned for every socket address.
            let target: &mut libc::sockaddr_in =
                unsafe { &mut *std::ptr::from_mut(storage).cast() };
            target.sin_family = libc::AF_INET as libc::sa_family_t;
            target.sin_port = address.port().to_be();
            target.sin_addr.s_addr = u32::from_ne_bytes(address.ip().octets());
            size_of::<libc::sockaddr_in>()
        }
        SocketAddr::V6(address) => {
            // SAFETY: sockaddr_storage is large enough and aligned for every socket address.
            let target: &mut libc::sockaddr_in6 =
                unsafe { &mut *std::ptr::from_mut(storage).cast() };
            target.sin6_family = libc::AF_INET6 as libc::sa_family_t;
            target.sin6_port = address.port().to_be();
            target.sin6_flowinfo = address.flowinfo();
            target.sin6_scope_id = address.scope_id();
            target.sin6_addr.s6_addr = address.ip().octets();
            size_of::<libc::sockaddr_in6>()
        }
    }
}

/// Writes a Unix socket's path into `storage`; returns the address's length.
fn encode_path(path: &Path, storage: &mut libc::sockaddr_storage) -> io::Result<usize> {
    // SAFETY: sockaddr_storage is large enough and aligned for every socket address.
    let target: &mut libc::sockaddr_un = unsafe { &mut *std::ptr::from_mut(storage).cast() };
    let bytes = path.as_os_str().as_bytes();
    if bytes.is_empty() || bytes.len() >= target.sun_path.len() || bytes.contains(&0) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!(
                "socket path {} has {} bytes; 1 to {} are possible",
                path.display(),
                bytes.len(),
                target.sun_path.len() - 1
            ),
        ));
    }
    target.sun_family = libc::AF_UNIX as libc::sa_family_t;
    for (slot, byte) in target.sun_path.iter_mut().zip(bytes) {
        *slot = *byte as libc::c_char;
    }
    Ok(size_of::<libc::sockaddr_un>())
}

pub(crate) fn retry(mut call: impl FnMut() -> isize) -> io::Result<usize> {
    loop {
        let result = call();
        if result >= 0 {
            return Ok(result as usize);
        }
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
}
