//! Intercepts the SQL engine's file I/O.
//!
//! The engine's Python binding accepts neither an object store nor a store for temporary files, and
//! a gateway cannot rely on mounting a file system. So the engine's calls of `read`, `pread` and
//! `write` are redirected to this module. Files below `input/` are empty, sparse stand-ins whose
//! bytes a [`Reader`] supplies. Files below `spill/` are encrypted. All other calls go on to the C
//! library.

use std::ffi::{CStr, c_int, c_void};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::mem::ManuallyDrop;
use std::os::fd::FromRawFd;
use std::path::{Path, PathBuf};
use std::slice;
use std::sync::OnceLock;

use crate::imports::redirect;
use crate::spill::Spill;

/// Fills a buffer from an input file, given its relative path and an offset. Returns the length.
pub type Reader = Box<dyn Fn(&Path, u64, &mut [u8]) -> io::Result<usize> + Send + Sync>;

struct Files {
    input: PathBuf,
    reader: Reader,
    spill: Spill,
}

enum Place<'a> {
    Input(&'a Reader, &'a Path),
    Spill(&'a Spill, &'a Path),
}

static FILES: OnceLock<Files> = OnceLock::new();

/// Takes over the files that the loaded library `engine` has below `directory`. Call it once,
/// before the library is used.
///
/// # Errors
/// The library's calls cannot be redirected. It must then not be used.
pub fn intercept(
    engine: &CStr,
    directory: &Path,
    reader: Reader,
    spill_bytes_max: u64,
) -> io::Result<()> {
    let directory = directory.canonicalize()?;
    let files = Files {
        input: directory.join("input"),
        reader,
        spill: Spill::new(directory.join("spill"), spill_bytes_max),
    };
    FILES.set(files).map_err(|_| ErrorKind::AlreadyExists)?;
    // SAFETY: the signatures are those of the C library, and the engine has no threads yet.
    unsafe {
        redirect(engine, c"pread64", pread as *const ())?;
        redirect(engine, c"read", read as *const ())?;
        redirect(engine, c"write", write as *const ())
    }
}

unsafe extern "C" fn pread(
    descriptor: c_int,
    buffer: *mut c_void,
    length: usize,
    at: i64,
) -> isize {
    // SAFETY: the caller keeps to the contract of `pread`, and Rust initializes such buffers.
    unsafe {
        on_own_file(descriptor, length, |_, place| match place {
            Place::Input(reader, path) => {
                let buffer = slice::from_raw_parts_mut(buffer.cast(), length);
                reader(path, at.cast_unsigned(), buffer)
            }
            Place::Spill(..) => Err(ErrorKind::Unsupported.into()),
        })
        .unwrap_or_else(|| libc::pread64(descriptor, buffer, length, at))
    }
}

unsafe extern "C" fn read(descriptor: c_int, buffer: *mut c_void, length: usize) -> isize {
    // SAFETY: the caller keeps to the contract of `read`, and `take` returns at most `length` bytes.
    unsafe {
        on_own_file(descriptor, length, |file, place| match place {
            Place::Spill(spill, path) => {
                let data = spill.take(file, path, length)?;
                buffer.copy_from_nonoverlapping(data.as_ptr().cast(), data.len());
                Ok(data.len())
            }
            Place::Input(..) => Err(ErrorKind::Unsupported.into()),
        })
        .unwrap_or_else(|| libc::read(descriptor, buffer, length))
    }
}

unsafe extern "C" fn write(descriptor: c_int, data: *const c_void, length: usize) -> isize {
    // SAFETY: the caller keeps to the contract of `write`.
    unsafe {
        on_own_file(descriptor, length, |file, place| match place {
            Place::Spill(spill, path) => {
                spill.append(file, path, slice::from_raw_parts(data.cast(), length))
            }
            Place::Input(..) => Err(ErrorKind::Unsupported.into()),
        })
        .unwrap_or_else(|| libc::write(descriptor, data, length))
    }
}

/// Runs `operation` if the descriptor is an input or spill file, and returns a system call result.
unsafe fn on_own_file(
    descriptor: c_int,
    length: usize,
    operation: impl FnOnce(&File, Place<'_>) -> io::Result<usize>,
) -> Option<isize> {
    let files = FILES.get().filter(|_| descriptor >= 0 && length > 0)?;
    // SAFETY: the caller keeps the descriptor open, and it is not closed here.
    let file = ManuallyDrop::new(unsafe { File::from_raw_fd(descriptor) });
    if file.metadata().is_ok_and(|it| !it.is_file()) {
        return None;
    }
    let outcome = match fs::read_link(format!("/proc/self/fd/{descriptor}")) {
        Ok(path) if path.starts_with(&files.spill.directory) => {
            operation(&file, Place::Spill(&files.spill, &path))
        }
        Ok(path) => {
            let relative = path.strip_prefix(&files.input).ok()?;
            operation(&file, Place::Input(&files.reader, relative))
        }
        Err(error) => Err(error),
    };
    Some(outcome.map_or_else(
        |error| {
            // SAFETY: `errno` is thread-local, so no other thread accesses it.
            unsafe { *libc::__errno_location() = error.raw_os_error().unwrap_or(libc::EIO) };
            -1
        },
        usize::cast_signed,
    ))
}
