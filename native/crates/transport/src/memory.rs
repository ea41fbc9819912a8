use std::ffi::CStr;
use std::io;
use std::mem::zeroed;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::ptr::{self, NonNull};

use crate::stream::{check, retry};

/// Memory behind a descriptor (`memfd_create`), to be shared with another process.
#[derive(Debug)]
pub struct MemoryFile {
    descriptor: OwnedFd,
    bytes: u64,
}

impl MemoryFile {
    /// Makes a memory file of `bytes` zeroes whose size can still change.
    ///
    /// # Errors
    /// The kernel refuses the memory or the descriptor.
    pub fn create(name: &CStr, bytes: u64) -> io::Result<Self> {
        let flags = libc::MFD_CLOEXEC | libc::MFD_ALLOW_SEALING;
        // SAFETY: the name ends with a zero; the descriptor it returns is owned by nobody else.
        let descriptor =
            unsafe { OwnedFd::from_raw_fd(check(libc::memfd_create(name.as_ptr(), flags))?) };
        let length = libc::off_t::try_from(bytes)
            .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "memory file too large"))?;
        // SAFETY: a plain call on a descriptor that this value owns.
        check(unsafe { libc::ftruncate(descriptor.as_raw_fd(), length) })?;
        Ok(Self { descriptor, bytes })
    }

    /// Fixes the size for good, so that whoever maps it is safe from SIGBUS.
    ///
    /// # Errors
    /// The kernel refuses the seals.
    pub fn seal_size(&self) -> io::Result<()> {
        let seals = libc::F_SEAL_SHRINK | libc::F_SEAL_GROW | libc::F_SEAL_SEAL;
        // SAFETY: a plain call on a descriptor that this value owns.
        check(unsafe { libc::fcntl(self.descriptor.as_raw_fd(), libc::F_ADD_SEALS, seals) })?;
        Ok(())
    }

    /// Returns the file's size in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Takes the descriptor out.
    #[must_use]
    pub fn into_descriptor(self) -> OwnedFd {
        self.descriptor
    }
}

impl AsFd for MemoryFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

/// A shared mapping of a memory file, unmapped when dropped.
#[derive(Debug)]
pub struct Mapping {
    address: NonNull<u8>,
    bytes: usize,
}

// SAFETY: the mapping is plain memory at a fixed address. It only exposes a raw pointer, whose
// users are responsible for races with the other process.
unsafe impl Send for Mapping {}
// SAFETY: shared access only reads the address and the length.
unsafe impl Sync for Mapping {}

impl Mapping {
    /// Maps the first `bytes` bytes for reading.
    ///
    /// # Errors
    /// `bytes` is 0, or the kernel refuses.
    pub fn read_only(descriptor: BorrowedFd<'_>, bytes: usize) -> io::Result<Self> {
        Self::map(descriptor, bytes, libc::PROT_READ)
    }

    /// Maps the first `bytes` bytes for reading and writing.
    ///
    /// # Errors
    /// `bytes` is 0, or the kernel refuses.
    pub fn writable(descriptor: BorrowedFd<'_>, bytes: usize) -> io::Result<Self> {
        Self::map(descriptor, bytes, libc::PROT_READ | libc::PROT_WRITE)
    }

    fn map(descriptor: BorrowedFd<'_>, bytes: usize, protection: libc::c_int) -> io::Result<Self> {
        // SAFETY: a new mapping at an address that the kernel chooses touches no other memory.
        let address = unsafe {
            libc::mmap(
                ptr::null_mut(),
                bytes,
                protection,
                libc::MAP_SHARED,
                descriptor.as_raw_fd(),
                0,
            )
        };
        if address == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let address = NonNull::new(address.cast())
            .ok_or_else(|| io::Error::other("the kernel mapped at address 0"))?;
        Ok(Self { address, bytes })
    }

    /// Returns the start of the mapping. Other processes may change its contents at any time.
    #[must_use]
    pub fn address(&self) -> *mut u8 {
        self.address.as_ptr()
    }

    /// Returns the size of the mapping in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this value owns the mapping, and nobody uses it past its life.
        unsafe { libc::munmap(self.address.as_ptr().cast(), self.bytes) };
    }
}

/// How a file that an untrusted process has sent can be read safely.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegionKind {
    /// A memory file that cannot shrink: mapping it cannot raise SIGBUS.
    Sealed,
    /// A file in local memory or on a local disk. If it shrinks, `pread` just returns fewer bytes.
    Readable,
    /// A pipe, a device, or a file whose reads another process or machine could block.
    Foreign,
}

/// Classifies a file descriptor that another process sent, and returns the file's size in bytes.
///
/// # Errors
/// `fstat` or `fstatfs` fails.
pub fn classify_region(descriptor: BorrowedFd<'_>) -> io::Result<(RegionKind, u64)> {
    // SAFETY: both structures are plain data, filled in by the calls below.
    let (mut stat, mut system): (libc::stat, libc::statfs) = unsafe { (zeroed(), zeroed()) };
    let raw = descriptor.as_raw_fd();
    // SAFETY: the structures are owned by this frame.
    unsafe {
        check(libc::fstat(raw, &raw mut stat))?;
        check(libc::fstatfs(raw, &raw mut system))?;
    }
    let bytes = u64::try_from(stat.st_size).unwrap_or(0);
    if stat.st_mode & libc::S_IFMT != libc::S_IFREG {
        return Ok((RegionKind::Foreign, bytes));
    }
    // SAFETY: a plain call on an open descriptor. It fails harmlessly on files without seals.
    let seals = unsafe { libc::fcntl(raw, libc::F_GET_SEALS) };
    let sealed = seals >= 0 && seals & libc::F_SEAL_SHRINK != 0;
    Ok((kind_on(&system, sealed), bytes))
}

/// Kind of a regular file on such a file system.
///
/// Overlayfs is foreign: its lower layer can be a FUSE mount of the caller's own, whose reads take
/// as long as the caller likes.
fn kind_on(system: &libc::statfs, sealed: bool) -> RegionKind {
    // Hugetlbfs files are never mapped, because a failed huge page allocation raises SIGBUS.
    match system.f_type {
        libc::TMPFS_MAGIC if sealed => RegionKind::Sealed,
        libc::TMPFS_MAGIC
        | libc::HUGETLBFS_MAGIC
        | libc::EXT4_SUPER_MAGIC
        | libc::XFS_SUPER_MAGIC
        | libc::BTRFS_SUPER_MAGIC => RegionKind::Readable,
        _ => RegionKind::Foreign,
    }
}

/// Reads at `offset` of a file. The read is short only at the end of the file.
///
/// # Errors
/// `pread` fails.
pub fn read_at(descriptor: BorrowedFd<'_>, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut done = 0;
    while done < buffer.len() {
        let rest = &mut buffer[done..];
        let position = libc::off_t::try_from(offset + done as u64)
            .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "offset too large"))?;
        // SAFETY: the rest of the buffer is borrowed for the call.
        let read = retry(|| unsafe {
            libc::pread(
                descriptor.as_raw_fd(),
                rest.as_mut_ptr().cast(),
                rest.len(),
                position,
            )
        })?;
        if read == 0 {
            break;
        }
        done += read;
    }
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_whose_reads_a_caller_could_hold_up_are_foreign() {
        // SAFETY: all zeroes is a valid `statfs`.
        let mut system: libc::statfs = unsafe { zeroed() };
        for (magic, kind) in [
            (libc::EXT4_SUPER_MAGIC, RegionKind::Readable),
            (libc::OVERLAYFS_SUPER_MAGIC, RegionKind::Foreign),
            (libc::FUSE_SUPER_MAGIC, RegionKind::Foreign),
        ] {
            system.f_type = magic;
            assert_eq!(kind_on(&system, false), kind, "{magic:x}");
        }
    }
}
