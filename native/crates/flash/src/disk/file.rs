use std::fs::{File, OpenOptions};
use std::io::{self, Seek, SeekFrom};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use crate::FlashError;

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
/// Returns [`FlashError::NoSpace`] if the file system is full, or another error if a system call
/// fails.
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

fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    let length = libc::off_t::try_from(bytes).map_err(|_| io::ErrorKind::InvalidInput)?;
    // SAFETY: `file` is an open descriptor, and the call takes no pointers.
    match unsafe { libc::fallocate(file.as_raw_fd(), 0, 0, length) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
