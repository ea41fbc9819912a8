use std::io;
use std::net::IpAddr;

/// Why RDMA cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum VerbsError {
    /// The library is not there, or too old.
    #[error("libibverbs cannot be used: {0}; install Debian's libibverbs1 and ibverbs-providers")]
    Library(String),
    /// No device has this name.
    #[error(
        "there is no RDMA device called {0:?}; `rdma link` lists them, and a container needs \
         /dev/infiniband"
    )]
    NoDevice(String),
    /// A port specification is malformed.
    #[error(
        "{0:?} is not DEVICE[:PORT[:GID_INDEX]], several joined by commas, such as \"mlx5_0:1:3\" \
         (ports 1 to 255, indices 0 to 255)"
    )]
    Choice(String),
    /// A route leaves through an interface without RDMA.
    #[error(
        "no active RDMA port has the address {0}; where RDMA has a network of its own, name its \
         device (rdma_device of a caller, rdma.device of a data node)"
    )]
    NoRoute(IpAddr),
    /// None of the ports that were named can be used.
    #[error("no active RDMA port with a GID fits {0:?}; `holdfast doctor` lists them")]
    NoPort(String),
    /// The path to a remote port could not be resolved.
    #[error(
        "RDMA device {device} with the address {own} does not reach {address} ({source}): name \
         ports \
         of one network on both sides"
    )]
    Unreachable {
        /// The device.
        device: String,
        /// The GID of the local port.
        own: IpAddr,
        /// The other port's GID.
        address: IpAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// Memory could not be pinned.
    #[error(
        "memory cannot be registered with RDMA device {0}: let the process lock the whole arena \
         once for each device (`LimitMEMLOCK=infinity` in its unit, `ulimit -l` in a shell), or \
         name fewer devices in rdma.device"
    )]
    LockedMemory(String),
    /// A memory region is larger than the device allows.
    #[error(
        "RDMA device {device} registers at most {bytes_max} bytes in one region (max_mr_size), and \
         an extent has {bytes}: lower extent_mib"
    )]
    RegionTooLarge {
        /// The device.
        device: String,
        /// The size of the region.
        bytes: usize,
        /// The device's limit.
        bytes_max: u64,
    },
    /// The library refused a call.
    #[error("{call} failed on RDMA device {device}: {source}")]
    Call {
        /// The library's function.
        call: &'static str,
        /// The device.
        device: String,
        /// The operating system's error.
        source: io::Error,
    },
}
