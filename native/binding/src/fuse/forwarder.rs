//! Forwards each operation of `fuser::Filesystem` to Python, as a name and plain arguments.

use std::cell::Cell;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{SystemTime, UNIX_EPOCH};

use fuser::{
    Errno, FallocateFlags, FileHandle, FileType, Filesystem, INodeNo, InitFlags, KernelConfig,
    LockOwner, LockType, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyLock, ReplyLseek, ReplyOpen, ReplyStatfs,
    ReplyWrite, ReplyXattr, Request, RequestId, SecurityContext, SetAttr, TimeOrNow, Whence,
    WriteFlags, XattrFlags,
};
use pyo3::prelude::*;

use super::request::{FuseRequest, Reply};

pub struct Forwarder {
    pub dispatch: Py<PyAny>,
    /// The capabilities to enable, if the kernel offers them.
    pub capabilities: InitFlags,
    pub write_bytes_max: u32,
    pub background_requests_max: u16,
    /// Set during `init` to the kernel's minor protocol version and capability flags.
    pub offer: Arc<OnceLock<(u32, u64)>>,
}

impl Forwarder {
    fn call<A>(&self, operation: &str, request: Option<FuseRequest>, arguments: A)
    where
        A: for<'py> IntoPyObject<'py>,
    {
        Python::try_attach(|py| {
            keep_thread_state();
            if let Err(error) = self.dispatch.call1(py, (operation, request, arguments)) {
                error.write_unraisable(py, None);
            }
        });
    }

    fn forward<A>(&self, operation: &str, request: &Request, reply: Reply, arguments: A)
    where
        A: for<'py> IntoPyObject<'py>,
    {
        self.call(operation, Some(FuseRequest::new(request, reply)), arguments);
    }
}

/// Keeps this thread's Python thread state alive, so that it is not rebuilt for every request.
fn keep_thread_state() {
    thread_local!(static IS_KEPT: Cell<bool> = const { Cell::new(false) });
    if !IS_KEPT.replace(true) {
        // SAFETY: the thread holds the GIL, so this only raises the thread state's use count.
        unsafe { pyo3::ffi::PyGILState_Ensure() };
    }
}

/// Returns nanoseconds since the epoch, clamped to the years 1677 to 2262.
fn nanoseconds(time: TimeOrNow) -> i64 {
    let time = match time {
        TimeOrNow::SpecificTime(time) => time,
        TimeOrNow::Now => SystemTime::now(),
    };
    match time.duration_since(UNIX_EPOCH) {
        Ok(after) => i64::try_from(after.as_nanos()).unwrap_or(i64::MAX),
        Err(before) => -i64::try_from(before.duration().as_nanos()).unwrap_or(i64::MAX),
    }
}

/// Returns the `st_mode` of a file.
fn st_mode(kind: FileType, mode: Mode) -> u32 {
    let kind = match kind {
        FileType::NamedPipe => libc::S_IFIFO,
        FileType::CharDevice => libc::S_IFCHR,
        FileType::BlockDevice => libc::S_IFBLK,
        FileType::Directory => libc::S_IFDIR,
        FileType::RegularFile => libc::S_IFREG,
        FileType::Symlink => libc::S_IFLNK,
        FileType::Socket => libc::S_IFSOCK,
    };
    kind | u32::from(mode.bits())
}

fn l_type(kind: LockType) -> i32 {
    match kind {
        LockType::Read => libc::F_RDLCK,
        LockType::Write => libc::F_WRLCK,
        LockType::Unlock => libc::F_UNLCK,
    }
}

// Defines the methods that forward an operation to Python. Each entry gives the method's parameters
// (without the request and the reply), its kind of reply, and the arguments that Python receives. A
// parameter named `clears` is true if the operation must clear the file's set-ID bits.
macro_rules! forwarded {
    ($($name:ident($($input:tt: $type:ty),*) -> $kind:ident($reply:ty) = $arguments:expr;)*) => {
        $(fn $name(&self, request: &Request, $($input: $type,)* reply: $reply) {
            self.forward(stringify!($name), request, Reply::$kind(reply), $arguments);
        })*
    };
}

impl Filesystem for Forwarder {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        self.offer
            .get_or_init(|| (config.kernel_abi().1, config.capabilities().bits()));
        // A mount that is taken over keeps the request layout that it began with, which for 0.4.0
        // is the plain one. Parts of a direct write must arrive in order, because it may append.
        config.remove_capabilities(InitFlags::FUSE_SETXATTR_EXT | InitFlags::FUSE_ASYNC_DIO);
        let refused = |what| io::Error::other(format!("FUSE refused the {what}"));
        config
            .add_capabilities(self.capabilities & config.capabilities())
            .map_err(|_| refused("capabilities"))?;
        config
            .set_max_write(self.write_bytes_max)
            .map_err(|_| refused("size of writes"))?;
        config
            .set_max_background(self.background_requests_max)
            .map_err(|_| refused("number of background requests"))?;
        Ok(())
    }

    fn interrupt(&self, _: &Request, interrupted: RequestId) -> Result<(), Errno> {
        self.call("interrupt", None, (interrupted.0,));
        Ok(())
    }

    fn forget(&self, _: &Request, inode: INodeNo, lookups: u64) {
        self.call("forget", None, (inode.0, lookups));
    }

    fn readdirplus(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        reply: ReplyDirectoryPlus,
    ) {
        let arguments = (inode.0, handle.0, offset, reply.remaining_capacity());
        self.forward("readdirplus", request, Reply::Directory(reply), arguments);
    }

    forwarded! {
        lookup(parent: INodeNo, name: &OsStr) -> Entry(ReplyEntry) = (parent.0, name.as_bytes());
        getattr(inode: INodeNo, _: Option<FileHandle>) -> Attributes(ReplyAttr) = (inode.0,);
        setattr(inode: INodeNo, new: SetAttr, handle: Option<FileHandle>, clears: bool)
            -> Attributes(ReplyAttr) = (
                inode.0, handle.map(|handle| handle.0), new.mode.map(|mode| mode.bits()), new.uid,
                new.gid, new.size, new.atime.map(nanoseconds), new.mtime.map(nanoseconds), clears,
            );
        readlink(inode: INodeNo) -> Data(ReplyData) = (inode.0,);
        mknod(
            parent: INodeNo, name: &OsStr, kind: FileType, mode: Mode, _: Mode, device: u32,
            _: Owner, _: &[SecurityContext]
        ) -> Entry(ReplyEntry) = (parent.0, name.as_bytes(), st_mode(kind, mode), device);
        mkdir(parent: INodeNo, name: &OsStr, mode: Mode, _: Mode, _: Owner, _: &[SecurityContext])
            -> Entry(ReplyEntry) = (parent.0, name.as_bytes(), mode.bits());
        unlink(parent: INodeNo, name: &OsStr) -> Empty(ReplyEmpty) = (parent.0, name.as_bytes());
        rmdir(parent: INodeNo, name: &OsStr) -> Empty(ReplyEmpty) = (parent.0, name.as_bytes());
        symlink(parent: INodeNo, name: &OsStr, target: &Path, _: Owner, _: &[SecurityContext])
            -> Entry(ReplyEntry) = (parent.0, name.as_bytes(), target.as_os_str().as_bytes());
        rename(
            parent: INodeNo, name: &OsStr, new_parent: INodeNo, new_name: &OsStr,
            flags: RenameFlags, _: Option<Owner>
        ) -> Empty(ReplyEmpty) =
            (parent.0, name.as_bytes(), new_parent.0, new_name.as_bytes(), flags.bits());
        link(inode: INodeNo, parent: INodeNo, name: &OsStr)
            -> Entry(ReplyEntry) = (inode.0, parent.0, name.as_bytes());
        create(
            parent: INodeNo, name: &OsStr, mode: Mode, _: Mode, flags: OpenFlags, _: bool, _: Owner,
            _: &[SecurityContext]
        ) -> Create(ReplyCreate) = (parent.0, name.as_bytes(), mode.bits(), flags.0);
        open(inode: INodeNo, flags: OpenFlags, clears: bool)
            -> Open(ReplyOpen) = (inode.0, flags.0, clears);
        // Only a read that bypasses the page cache names an owner.
        read(
            inode: INodeNo, handle: FileHandle, offset: u64, size: u32, _: OpenFlags,
            owner: Option<LockOwner>
        ) -> Data(ReplyData) = (inode.0, handle.0, offset, size, owner.is_none());
        write(
            inode: INodeNo, handle: FileHandle, offset: u64, data: &[u8], origin: WriteFlags,
            flags: OpenFlags, _: Option<LockOwner>
        ) -> Write(ReplyWrite) = (
            inode.0, handle.0, offset, data, flags.0,
            origin.contains(WriteFlags::FUSE_WRITE_CACHE),
            origin.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID),
        );
        flush(inode: INodeNo, handle: FileHandle, owner: LockOwner)
            -> Empty(ReplyEmpty) = (inode.0, handle.0, owner.0);
        release(inode: INodeNo, handle: FileHandle, _: OpenFlags, owner: Option<LockOwner>, _: bool)
            -> Empty(ReplyEmpty) = (inode.0, handle.0, owner.map(|owner| owner.0));
        fsync(inode: INodeNo, handle: FileHandle, _: bool)
            -> Empty(ReplyEmpty) = (inode.0, handle.0);
        fallocate(inode: INodeNo, handle: FileHandle, offset: u64, length: u64, mode: FallocateFlags)
            -> Empty(ReplyEmpty) = (inode.0, handle.0, offset, length, mode.bits());
        lseek(inode: INodeNo, handle: FileHandle, offset: u64, whence: Whence)
            -> Seek(ReplyLseek) = (inode.0, handle.0, offset, whence == Whence::Hole);
        opendir(inode: INodeNo, _: OpenFlags) -> Open(ReplyOpen) = (inode.0,);
        releasedir(inode: INodeNo, handle: FileHandle, _: OpenFlags)
            -> Empty(ReplyEmpty) = (inode.0, handle.0);
        fsyncdir(inode: INodeNo, _: FileHandle, _: bool) -> Empty(ReplyEmpty) = (inode.0,);
        statfs(inode: INodeNo) -> Statfs(ReplyStatfs) = (inode.0,);
        setxattr(inode: INodeNo, name: &OsStr, value: &[u8], flags: XattrFlags, _: u32, _: bool)
            -> Empty(ReplyEmpty) = (inode.0, name.as_bytes(), value, flags.bits());
        getxattr(inode: INodeNo, name: &OsStr, size: u32)
            -> Xattr(ReplyXattr) = (inode.0, name.as_bytes(), size);
        listxattr(inode: INodeNo, size: u32) -> Xattr(ReplyXattr) = (inode.0, size);
        removexattr(inode: INodeNo, name: &OsStr) -> Empty(ReplyEmpty) = (inode.0, name.as_bytes());
        getlk(
            inode: INodeNo, _: FileHandle, owner: LockOwner, first: u64, last: u64, kind: LockType
        ) -> Lock(ReplyLock) = (inode.0, owner.0, first, last, l_type(kind));
        setlk(
            inode: INodeNo, handle: FileHandle, owner: LockOwner, first: u64, last: u64,
            kind: LockType, pid: u32, wait: bool
        ) -> Empty(ReplyEmpty) = (inode.0, handle.0, owner.0, first, last, l_type(kind), pid, wait);
        flock(
            inode: INodeNo, handle: FileHandle, owner: LockOwner, kind: LockType, pid: u32,
            wait: bool
        ) -> Empty(ReplyEmpty) = (inode.0, handle.0, owner.0, l_type(kind), pid, wait);
    }
}
