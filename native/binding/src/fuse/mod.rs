//! A FUSE session that hands every request of the kernel to one Python callable.
//!
//! The binding has no policy: what is cached, and for how long, is decided in Python.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use fuser::{
    Config, INodeNo, InitFlags, MountOption, Notifier, Session, SessionACL, SessionUnmounter,
};
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;

mod forwarder;
pub mod request;

use forwarder::Forwarder;

/// `FUSE_NOTIFY_PRUNE`, of Linux 6.18.
const NOTIFY_PRUNE: u32 = 9;
/// The combined size of `fuse_out_header` and `fuse_notify_prune_out`.
const PRUNE_HEADER_BYTES: u32 = 32;

/// Where a session gets its requests.
#[derive(FromPyObject)]
enum Target {
    /// The descriptor to read requests from, and the FUSE device descriptor of an existing mount.
    Descriptors(RawFd, RawFd),
    MountPoint(PathBuf),
}

impl Target {
    fn connect(
        self,
        forwarder: Forwarder,
        config: Config,
    ) -> io::Result<(Session<Forwarder>, File)> {
        match self {
            Self::MountPoint(path) => {
                let session = Session::new(forwarder, path, &config)?;
                let device = File::from(session.as_fd().try_clone_to_owned()?);
                Ok((session, device))
            }
            Self::Descriptors(channel, device) => {
                // SAFETY: the caller transfers the ownership of both descriptors.
                let (channel, device) =
                    unsafe { (OwnedFd::from_raw_fd(channel), File::from_raw_fd(device)) };
                let session = Session::from_fd(forwarder, channel, config.acl, config)?;
                Ok((session, device))
            }
        }
    }
}

/// One mounted file system.
#[pyclass(frozen, module = "holdfast_native")]
pub struct FuseSession {
    session: Mutex<Option<Session<Forwarder>>>,
    unmounter: Mutex<SessionUnmounter>,
    notifier: Notifier,
    /// The FUSE device, used to send `FUSE_NOTIFY_PRUNE` and to hand the mount to a new process.
    device: File,
    offer: Arc<OnceLock<(u32, u64)>>,
}

#[pymethods]
impl FuseSession {
    #[new]
    #[pyo3(signature = (
        mount_point, dispatch, *, source, subtype, read_only, allow_other, threads, capabilities,
        write_bytes_max, background_requests_max
    ))]
    #[expect(clippy::too_many_arguments, reason = "they are keywords in Python")]
    fn new(
        py: Python<'_>,
        mount_point: Target,
        dispatch: Py<PyAny>,
        source: String,
        subtype: String,
        read_only: bool,
        allow_other: bool,
        threads: usize,
        capabilities: u64,
        write_bytes_max: u32,
        background_requests_max: u16,
    ) -> PyResult<Self> {
        let mut config = Config::default();
        config.mount_options = vec![
            MountOption::FSName(source),
            MountOption::Subtype(subtype),
            MountOption::DefaultPermissions,
            MountOption::NoAtime,
            MountOption::NoDev,
            MountOption::NoSuid,
        ];
        if read_only {
            config.mount_options.push(MountOption::RO);
        }
        if allow_other {
            config.acl = SessionACL::All;
        }
        config.n_threads = Some(threads);
        let offer = Arc::new(OnceLock::new());
        let forwarder = Forwarder {
            dispatch,
            capabilities: InitFlags::from_bits_truncate(capabilities),
            write_bytes_max,
            background_requests_max,
            offer: Arc::clone(&offer),
        };
        let (mut session, device) = py.detach(|| mount_point.connect(forwarder, config))?;
        Ok(Self {
            unmounter: Mutex::new(session.unmount_callable()),
            notifier: session.notifier(),
            device,
            offer,
            session: Mutex::new(Some(session)),
        })
    }

    #[getter]
    fn device(&self) -> RawFd {
        self.device.as_raw_fd()
    }

    #[getter]
    fn kernel_offer(&self) -> (u32, u64) {
        self.offer.get().copied().unwrap_or_default()
    }

    fn run(&self, py: Python<'_>) -> PyResult<()> {
        let session = locked(&self.session)
            .take()
            .ok_or_else(|| PyRuntimeError::new_err("the FUSE session has already run"))?;
        Ok(py.detach(|| session.run())?)
    }

    fn unmount(&self, py: Python<'_>) -> PyResult<()> {
        Ok(py.detach(|| locked(&self.unmounter).unmount())?)
    }

    fn expire_entry(&self, py: Python<'_>, parent: u64, name: &[u8]) -> PyResult<()> {
        let (parent, name) = (INodeNo(parent), OsStr::from_bytes(name));
        Ok(py.detach(|| self.notifier.expire_entry(parent, name))?)
    }

    fn invalidate_entry(&self, py: Python<'_>, parent: u64, name: &[u8]) -> PyResult<()> {
        let (parent, name) = (INodeNo(parent), OsStr::from_bytes(name));
        Ok(py.detach(|| self.notifier.inval_entry(parent, name))?)
    }

    fn prune(&self, py: Python<'_>, inodes: Vec<u64>) -> PyResult<()> {
        let count = u32::from(u16::try_from(inodes.len())?);
        let header = [
            PRUNE_HEADER_BYTES + 8 * count,
            NOTIFY_PRUNE,
            0,
            0,
            count,
            0,
            0,
            0,
        ];
        let mut message: Vec<u8> = header.into_iter().flat_map(u32::to_ne_bytes).collect();
        message.extend(inodes.into_iter().flat_map(u64::to_ne_bytes));
        Ok(py.detach(|| (&self.device).write_all(&message))?)
    }

    fn invalidate_inode(&self, py: Python<'_>, inode: u64, data: bool) -> PyResult<()> {
        // A negative offset leaves the page cache alone, and a length of 0 means "to the end".
        let offset = if data { 0 } else { -1 };
        Ok(py.detach(|| self.notifier.inval_inode(INodeNo(inode), offset, 0))?)
    }

    fn store(&self, py: Python<'_>, inode: u64, offset: u64, data: &[u8]) -> PyResult<()> {
        Ok(py.detach(|| self.notifier.store(INodeNo(inode), offset, data))?)
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
