//! A request of the kernel, and the conversion of a Python value into its reply.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Mutex;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fuser::{
    Errno, FileAttr, FileHandle, FileType, FopenFlags, Generation, INodeNo, LockType, ReplyAttr,
    ReplyCreate, ReplyData, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyLock, ReplyLseek,
    ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr,
};
use pyo3::buffer::PyBuffer;
use pyo3::exceptions::{PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;

use super::locked;
use crate::buffers::bytes_of;

/// What `stat` reports as the best size for reads and writes.
const PREFERRED_IO_BYTES: u32 = 128 << 10;
/// The generation of every inode. It can be constant because inode numbers are not reused.
const GENERATION: Generation = Generation(0);

/// The pending reply to a request. Dropping it sends `EIO`.
pub enum Reply {
    Empty(ReplyEmpty),
    Entry(ReplyEntry),
    Attributes(ReplyAttr),
    Data(ReplyData),
    Open(ReplyOpen),
    Create(ReplyCreate),
    Write(ReplyWrite),
    Directory(ReplyDirectoryPlus),
    Statfs(ReplyStatfs),
    Xattr(ReplyXattr),
    Lock(ReplyLock),
    Seek(ReplyLseek),
}

/// A request that any thread may answer, once.
#[pyclass(frozen, module = "holdfast_native")]
pub struct FuseRequest {
    #[pyo3(get)]
    id: u64,
    #[pyo3(get)]
    uid: u32,
    #[pyo3(get)]
    gid: u32,
    #[pyo3(get)]
    pid: u32,
    reply: Mutex<Option<Reply>>,
}

impl FuseRequest {
    pub fn new(request: &fuser::Request, reply: Reply) -> Self {
        Self {
            id: request.request_id().0,
            // Only ID-mapped mounts omit the uid and gid, and the session does not allow those.
            uid: request.uid().unwrap_or(u32::MAX),
            gid: request.gid().unwrap_or(u32::MAX),
            pid: request.pid(),
            reply: Mutex::new(Some(reply)),
        }
    }

    fn take(&self) -> PyResult<Reply> {
        let reply = locked(&self.reply).take();
        reply.ok_or_else(|| PyRuntimeError::new_err("the FUSE request was already answered"))
    }
}

#[pymethods]
impl FuseRequest {
    fn reply(&self, py: Python<'_>, value: &Bound<'_, PyAny>) -> PyResult<()> {
        match self.take()? {
            Reply::Empty(reply) => py.detach(|| reply.ok()),
            Reply::Entry(reply) => {
                let (attr, attr_ttl, entry_ttl) = entry(value)?;
                py.detach(|| reply.entry_with_ttls(&attr_ttl, &entry_ttl, &attr, GENERATION));
            }
            Reply::Attributes(reply) => {
                let (attr, ttl, _) = entry(value)?;
                py.detach(|| reply.attr(&ttl, &attr));
            }
            Reply::Data(reply) => send_data(reply, value)?,
            Reply::Open(reply) => {
                let (handle, flags) = value.extract()?;
                py.detach(|| reply.opened(FileHandle(handle), FopenFlags::from_bits_retain(flags)));
            }
            Reply::Create(reply) => {
                let (created, handle, flags): (Bound<'_, PyAny>, _, _) = value.extract()?;
                let (attr, ttl, entry_ttl) = entry(&created)?;
                let (handle, flags) = (FileHandle(handle), FopenFlags::from_bits_retain(flags));
                py.detach(|| {
                    reply.created_with_ttls(&ttl, &entry_ttl, &attr, GENERATION, handle, flags);
                });
            }
            Reply::Write(reply) => {
                let written = value.extract()?;
                py.detach(|| reply.written(written));
            }
            Reply::Directory(reply) => send_directory(reply, value)?,
            Reply::Statfs(reply) => {
                let (block, blocks, free, files, files_free, name) = value.extract()?;
                py.detach(|| {
                    reply.statfs(blocks, free, free, files, files_free, block, name, block);
                });
            }
            Reply::Xattr(reply) => match value.extract::<PyBackedBytes>() {
                Ok(data) => reply.data(&data),
                Err(_) => reply.size(value.extract()?),
            },
            Reply::Lock(reply) => {
                let (start, end, kind, pid) = value.extract()?;
                let kind = match kind {
                    libc::F_RDLCK => LockType::Read,
                    libc::F_WRLCK => LockType::Write,
                    _ => LockType::Unlock,
                };
                py.detach(|| reply.locked(start, end, kind, pid));
            }
            Reply::Seek(reply) => reply.offset(value.extract()?),
        }
        Ok(())
    }

    fn fail(&self, py: Python<'_>, errno: i32) -> PyResult<()> {
        let (reply, errno) = (self.take()?, Errno::from_i32(errno));
        py.detach(|| match reply {
            Reply::Empty(reply) => reply.error(errno),
            Reply::Entry(reply) => reply.error(errno),
            Reply::Attributes(reply) => reply.error(errno),
            Reply::Data(reply) => reply.error(errno),
            Reply::Open(reply) => reply.error(errno),
            Reply::Create(reply) => reply.error(errno),
            Reply::Write(reply) => reply.error(errno),
            Reply::Directory(reply) => reply.error(errno),
            Reply::Statfs(reply) => reply.error(errno),
            Reply::Xattr(reply) => reply.error(errno),
            Reply::Lock(reply) => reply.error(errno),
            Reply::Seek(reply) => reply.error(errno),
        });
        Ok(())
    }
}

fn send_data(reply: ReplyData, value: &Bound<'_, PyAny>) -> PyResult<()> {
    let buffer = PyBuffer::<u8>::get(value)?;
    let data =
        bytes_of(&buffer).map_err(|_| PyValueError::new_err("the data is not contiguous"))?;
    value.py().detach(|| reply.data(data));
    Ok(())
}

fn send_directory(mut reply: ReplyDirectoryPlus, value: &Bound<'_, PyAny>) -> PyResult<()> {
    for item in value.try_iter()? {
        let (name, next, found): (PyBackedBytes, u64, Bound<'_, PyAny>) = item?.extract()?;
        let (attr, ttl, entry_ttl) = entry(&found)?;
        let name = OsStr::from_bytes(&name);
        if reply.add_with_ttls(next, name, &ttl, &entry_ttl, &attr, GENERATION) {
            return Err(PyValueError::new_err("the entries exceed the capacity"));
        }
    }
    value.py().detach(|| reply.ok());
    Ok(())
}

/// Converts a directory entry from Python into (attributes, their TTL, the TTL of the name).
fn entry(value: &Bound<'_, PyAny>) -> PyResult<(FileAttr, Duration, Duration)> {
    let (stat, attr_s, entry_s): (Bound<'_, PyAny>, f64, f64) = value.extract()?;
    let (inode, mode, nlink, uid, gid, rdev, size, blocks, atime, mtime, ctime) = stat.extract()?;
    let attr = FileAttr {
        ino: INodeNo(inode),
        size,
        blocks,
        atime: system_time(atime),
        mtime: system_time(mtime),
        ctime: system_time(ctime),
        crtime: UNIX_EPOCH,
        kind: file_type(mode),
        perm: (mode & 0o7777) as u16,
        nlink,
        uid,
        gid,
        rdev,
        blksize: PREFERRED_IO_BYTES,
        flags: 0,
    };
    let duration = |seconds| Duration::try_from_secs_f64(seconds).unwrap_or_default();
    Ok((attr, duration(attr_s), duration(entry_s)))
}

fn file_type(mode: u32) -> FileType {
    match mode & 0o170_000 {
        0o010_000 => FileType::NamedPipe,
        0o020_000 => FileType::CharDevice,
        0o040_000 => FileType::Directory,
        0o060_000 => FileType::BlockDevice,
        0o120_000 => FileType::Symlink,
        0o140_000 => FileType::Socket,
        _ => FileType::RegularFile,
    }
}

fn system_time(ns: i64) -> SystemTime {
    let distance = Duration::from_nanos(ns.unsigned_abs());
    if ns < 0 {
        UNIX_EPOCH - distance
    } else {
        UNIX_EPOCH + distance
    }
}
