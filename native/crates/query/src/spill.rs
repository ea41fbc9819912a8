//! Encrypts the files that the SQL engine spills, with a key that only this process has.
//!
//! The engine writes and reads each file from start to end. A file is a sequence of records: a
//! length of 4 bytes, and a sealed message whose context is the file's path and the record's offset.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Seek, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use holdfast_cipher::{Key, TRAILER_BYTES};

const HEADER_BYTES: usize = 4;
const RECORD_BYTES_MAX: usize = 64 << 10;
/// The directory's size is measured each time that 1/N of its limit has been written.
const MEASURED_PARTS: u64 = 64;

/// For each descriptor, the context of its next record and the plaintext not yet returned.
type Leftovers = HashMap<RawFd, (Vec<u8>, Vec<u8>)>;

/// The encrypted spill files below one directory.
pub struct Spill {
    pub directory: PathBuf,
    bytes_max: u64,
    written_bytes: AtomicU64,
    key: Key,
    leftovers: Mutex<Leftovers>,
}

impl Spill {
    /// Writes fail with `EDQUOT` once the directory holds more than `bytes_max`.
    pub fn new(directory: PathBuf, bytes_max: u64) -> Self {
        Self {
            directory,
            bytes_max,
            written_bytes: AtomicU64::new(0),
            key: Key::generate(),
            leftovers: Mutex::default(),
        }
    }

    /// Encrypts and appends up to one record's worth of `data`. Returns the bytes consumed.
    pub fn append(&self, mut file: &File, path: &Path, data: &[u8]) -> io::Result<usize> {
        let data = &data[..data.len().min(RECORD_BYTES_MAX)];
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

    /// Reads and decrypts up to `length` bytes from the file's current position.
    pub fn take(&self, mut file: &File, path: &Path, length: usize) -> io::Result<Vec<u8>> {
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
