use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Seek, SeekFrom};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use crate::FlashError;
use crate::layout::PAGE_BYTES;

/// How long to wait for a process that has just exited to release the file's lock.
const LOCK_DEADLINE: Duration = Duration::from_secs(3);
const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// An opened file or block device.
#[derive(Debug)]
pub struct DiskFile {
    /// The file.
    pub file: File,
    /// The size of the file or device in bytes.
    pub size_bytes: u64,
}

/// Opens a block device or a file. A file is created if necessary, and `bytes` are preallocated.
///
/// # Errors
/// Returns [`FlashError::NoSpace`] if the file system is full, [`FlashError::SectorSize`] for an
/// unsuitable drive, or another error if a system call fails.
pub fn open_file(path: &Path, bytes: u64) -> Result<DiskFile, FlashError> {
    let refused = |step, source| FlashError::File {
        path: path.to_owned(),
        step,
        source,
    };
    let mut file = open_exclusively(path)?;
    let kind = file
        .metadata()
        .map_err(|source| refused("look at", source))?;
    // Rewriting part of a larger sector could tear synced pages beside it in a power failure.
    if let Some(sector_bytes) = sector_bytes(&kind).filter(|it| *it > PAGE_BYTES) {
        let path = path.to_owned();
        return Err(FlashError::SectorSize { path, sector_bytes });
    }
    if kind.file_type().is_file() && kind.len() < bytes {
        allocate(&file, bytes).map_err(|source| match source.raw_os_error() {
            Some(libc::ENOSPC | libc::EDQUOT | libc::EFBIG) => FlashError::NoSpace {
                path: path.to_owned(),
                bytes,
                source,
            },
            _ => refused("allocate space for", source),
        })?;
    }
    if !kind.file_type().is_file() && !kind.file_type().is_block_device() {
        let source = io::Error::other("it is neither a file nor a block device");
        return Err(refused("use", source));
    }
    let size_bytes = file
        .seek(SeekFrom::End(0))
        .map_err(|source| refused("find the size of", source))?;
    Ok(DiskFile { file, size_bytes })
}

/// Opens a file or device that nobody else uses. The claim of a killed process can last until the
/// kernel has finished that process's I/O, so this waits briefly.
fn open_exclusively(path: &Path) -> Result<File, FlashError> {
    let until = Instant::now() + LOCK_DEADLINE;
    loop {
        // Not every file system can bypass the page cache.
        let opened = match open(path, libc::O_DIRECT) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => open(path, 0),
            opened => opened,
        };
        let (step, source) = match opened.map(lock) {
            Ok(Ok(file)) => return Ok(file),
            Ok(Err(source)) => ("lock", source),
            Err(source) => ("open", source),
        };
        let path = path.to_owned();
        match source.raw_os_error() {
            Some(libc::EWOULDBLOCK | libc::EBUSY) if Instant::now() < until => {
                thread::sleep(LOCK_PAUSE);
            }
            Some(libc::EWOULDBLOCK | libc::EBUSY) => return Err(FlashError::Locked { path }),
            _ => return Err(FlashError::File { path, step, source }),
        }
    }
}

/// With `O_EXCL`, the kernel refuses a device that is mounted or part of an array or a volume
/// group, also through one of its partitions. It keeps such users out while the device is open.
fn open(path: &Path, flags: i32) -> io::Result<File> {
    let is_device = path
        .metadata()
        .is_ok_and(|found| found.file_type().is_block_device());
    OpenOptions::new()
        .read(true)
        .write(true)
        .create(!is_device)
        .truncate(false)
        .mode(0o600)
        .custom_flags(if is_device {
            flags | libc::O_EXCL
        } else {
            flags
        })
        .open(path)
}

/// Locks the file against other processes, without waiting.
fn lock(file: File) -> io::Result<File> {
    // SAFETY: `file` is an open descriptor, and the call takes no pointers.
    match unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_EX | libc::LOCK_NB) } {
        0 => Ok(file),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Returns the logical sector size of a device, or of the device below a file, if sysfs has it.
fn sector_bytes(found: &Metadata) -> Option<usize> {
    let device = match found.file_type().is_block_device() {
        true => found.rdev(),
        false => found.dev(),
    };
    let (major, minor) = (libc::major(device), libc::minor(device));
    // A partition has no queue of its own.
    ["queue", "../queue"].iter().find_map(|queue| {
        let path = format!("/sys/dev/block/{major}:{minor}/{queue}/logical_block_size");
        fs::read_to_string(path).ok()?.trim().parse().ok()
    })
}

fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    let length = libc::off_t::try_from(bytes).map_err(|_| io::ErrorKind::InvalidInput)?;
    // SAFETY: `file` is an open descriptor, and the call takes no pointers.
    if unsafe { libc::fallocate(file.as_raw_fd(), 0, 0, length) } == 0 {
        return Ok(());
    }
    match io::Error::last_os_error() {
        error if error.kind() == io::ErrorKind::Unsupported => extend_sparsely(file, bytes),
        error => Err(error),
    }
}

/// Extends a file on a file system that cannot reserve space, if the space is free now.
fn extend_sparsely(file: &File, bytes: u64) -> io::Result<()> {
    // SAFETY: The structure is plain data, which the call fills in for an open descriptor.
    let (result, room) = unsafe {
        let mut room: libc::statvfs = std::mem::zeroed();
        (libc::fstatvfs(file.as_raw_fd(), &raw mut room), room)
    };
    let missing_bytes = bytes.saturating_sub(file.metadata()?.blocks() * 512);
    // Some file systems report no size at all.
    let is_known = result == 0 && room.f_blocks > 0;
    if is_known && room.f_bavail.saturating_mul(room.f_frsize) < missing_bytes {
        return Err(io::Error::from_raw_os_error(libc::ENOSPC));
    }
    file.set_len(bytes)
}
