//! Encrypts the files that the SQL engine spills, with a key that only this process has.
//!
//! The engine's Python binding has no hook for its temporary files, and a gateway may not mount a
//! file system. So the engine's calls of `write` and `read` come here. It writes and reads each file
//! from start to end. A file is a sequence of records: a length of 4 bytes, and a sealed message
//! whose context is the file's path and the record's offset.

use std::collections::HashMap;
use std::ffi::{CStr, c_int, c_void};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Seek, Write};
use std::mem::ManuallyDrop;
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::slice;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use holdfast_cipher::{Key, TRAILER_BYTES};

use crate::imports::redirect;

const HEADER_BYTES: usize = 4;
const RECORD_BYTES_MAX: usize = 64 << 10;
/// The directory is measured whenever this part of its limit has been written.
const MEASURED_PARTS: u64 = 64;

static SPILL: OnceLock<Spill> = OnceLock::new();

/// By descriptor: the context of the next record, and what the last read has left of its record.
type Leftovers = HashMap<c_int, (Vec<u8>, Vec<u8>)>;

struct Spill {
    directory: PathBuf,
    bytes_max: u64,
    written_bytes: AtomicU64,
    key: Key,
    leftovers: Mutex<Leftovers>,
}

/// Encrypts what the loaded library `engine` writes below `directory`. Writes fail with `EDQUOT`
/// once that holds more than `bytes_max`. Call it once, before the library is used.
///
/// # Errors
/// The library does not import `read` and `write`. It must then not be allowed to spill.
pub fn encrypt(engine: &CStr, directory: &Path, bytes_max: u64) -> io::Result<()> {
    let spill = Spill {
        directory: directory.canonicalize()?,
        bytes_max,
        written_bytes: AtomicU64::new(0),
        key: Key::generate(),
        leftovers: Mutex::default(),
    };
    SPILL.set(spill).map_err(|_| ErrorKind::AlreadyExists)?;
    // SAFETY: the signatures are those of the C library, and the engine has no threads yet.
    unsafe {
        redirect(engine, c"read", read as *const ())?;
        redirect(engine, c"write", write as *const ())
    }
}

unsafe extern "C" fn write(descriptor: c_int, data: *const c_void, length: usize) -> isize {
    // SAFETY: the caller keeps to the contract of `write`.
    unsafe {
        let data_of = || slice::from_raw_parts(data.cast(), length.min(RECORD_BYTES_MAX));
        on_spill_file(descriptor, length, |spill, file, path| {
            spill.append(file, path, data_of())
        })
        .unwrap_or_else(|| libc::write(descriptor, data, length))
    }
}

unsafe extern "C" fn read(descriptor: c_int, buffer: *mut c_void, length: usize) -> isize {
    // SAFETY: the caller keeps to the contract of `read`, and `take` returns at most `length` bytes.
    unsafe {
        on_spill_file(descriptor, length, |spill, file, path| {
            let data = spill.take(file, path, length)?;
            buffer.copy_from_nonoverlapping(data.as_ptr().cast(), data.len());
            Ok(data.len())
        })
        .unwrap_or_else(|| libc::read(descriptor, buffer, length))
    }
}

/// Returns the outcome of `operation` as a system call's, or `None` for any other descriptor.
unsafe fn on_spill_file(
    descriptor: c_int,
    length: usize,
    operation: impl FnOnce(&Spill, &File, &Path) -> io::Result<usize>,
) -> Option<isize> {
    let spill = SPILL.get().filter(|_| descriptor >= 0 && length > 0)?;
    // SAFETY: the caller keeps the descriptor open, and it is not closed here.
    let file = ManuallyDrop::new(unsafe { File::from_raw_fd(descriptor) });
    if file.metadata().is_ok_and(|it| !it.is_file()) {
        return None;
    }
    let outcome = match fs::read_link(format!("/proc/self/fd/{descriptor}")) {
        Ok(path) if !path.starts_with(&spill.directory) => return None,
        path => path.and_then(|path| operation(spill, &file, &path)),
    };
    Some(outcome.map_or_else(
        |error| {
            // SAFETY: it is this thread's own variable.
            unsafe { *libc::__errno_location() = error.raw_os_error().unwrap_or(libc::EIO) };
            -1
        },
        usize::cast_signed,
    ))
}

impl Spill {
    fn append(&self, mut file: &File, path: &Path, data: &[u8]) -> io::Result<usize> {
        let (step, length) = (self.bytes_max / MEASURED_PARTS + 1, data.len() as u64);
        let before = self.written_bytes.fetch_add(length, Ordering::Relaxed);
        if before % step + length >= step && size_of_tree(&self.directory) > self.bytes_max {
            return Err(io::Error::from_raw_os_error(libc::EDQUOT));
        }
        let context = context_of(path, file.stream_position()?);
        let header = (data.len() as u32).to_le_bytes();
        let mut record = [&header, data, &[0; TRAILER_BYTES]].concat();
        let message = &mut record[HEADER_BYTES..];
        self.key.seal_in_place(&context, message);
        file.write_all(&record)?;
        Ok(data.len())
    }

    /// Returns up to `length` of the next bytes.
    fn take(&self, mut file: &File, path: &Path, length: usize) -> io::Result<Vec<u8>> {
        let mut offset = file.stream_position()?;
        let leftover = self.leftovers().remove(&file.as_raw_fd());
        let leftover = leftover.filter(|(context, _)| *context == context_of(path, offset));
        let mut data = leftover.unwrap_or_default().1;
        while data.len() < length {
            // A file can be read while it grows, so its last record may be incomplete.
            match self.read_record(file, path, offset, &mut data) {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => break,
                record_bytes => offset += record_bytes? as u64,
            }
        }
        file.seek(io::SeekFrom::Start(offset))?;
        if data.len() > length {
            let leftover = (context_of(path, offset), data.split_off(length));
            self.leftovers().insert(file.as_raw_fd(), leftover);
        }
        Ok(data)
    }

    /// Appends a record's plaintext to `data`, and returns the size of the record.
    fn read_record(
        &self,
        file: &File,
        path: &Path,
        offset: u64,
        data: &mut Vec<u8>,
    ) -> io::Result<usize> {
        let mut header = [0; HEADER_BYTES];
        file.read_exact_at(&mut header, offset)?;
        let length = u32::from_le_bytes(header) as usize;
        if length > RECORD_BYTES_MAX {
            return Err(ErrorKind::InvalidData.into());
        }
        let mut message = vec![0; length + TRAILER_BYTES];
        file.read_exact_at(&mut message, offset + HEADER_BYTES as u64)?;
        let context = context_of(path, offset);
        let opened = self.key.open_in_place(&context, &mut message);
        data.extend_from_slice(opened.ok_or(ErrorKind::InvalidData)?);
        Ok(HEADER_BYTES + message.len())
    }

    fn leftovers(&self) -> MutexGuard<'_, Leftovers> {
        let locked = self.leftovers.lock();
        locked.unwrap_or_else(PoisonError::into_inner)
    }
}

fn context_of(path: &Path, offset: u64) -> Vec<u8> {
    let mut context = path.to_owned().into_os_string().into_vec();
    context.extend(offset.to_le_bytes());
    context
}

fn size_of_tree(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => size_of_tree(&entry.path()),
        found => found.map_or(0, |it| it.len()),
    });
    sizes.sum()
}
