use std::cmp::Reverse;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::{PortChoice, VerbsError};

/// How long GID tables are cached. They are thousands of files, and connections come in bursts.
const TABLES_KEPT: Duration = Duration::from_secs(1);

/// One port of an RDMA device, and the address by which others reach it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Port {
    /// The device's name, as `rdma link` shows it.
    pub device: String,
    /// Number of the port on it, from 1.
    pub port: u8,
    /// The index of the address in the port's GID table.
    pub gid_index: u8,
    /// The port's address (GID).
    pub gid: [u8; 16],
}

impl Port {
    pub(crate) fn address(&self) -> IpAddr {
        Ipv6Addr::from(self.gid).to_canonical()
    }

    fn rank(&self) -> u8 {
        rank_of(self.address())
    }

    /// Returns how many leading bits the port's GID shares with `other`; at most 64 for IPv6.
    fn nearness(&self, other: &[u8; 16]) -> u32 {
        let shared = (u128::from_be_bytes(self.gid) ^ u128::from_be_bytes(*other)).leading_zeros();
        match self.address() {
            IpAddr::V4(_) => shared,
            IpAddr::V6(_) => shared.min(64),
        }
    }
}

/// Ranks an address by how likely it is to be routable: IPv4, then IPv6, then link-local.
fn rank_of(address: IpAddr) -> u8 {
    match address {
        IpAddr::V4(it) if !it.is_link_local() => 2,
        IpAddr::V6(it) if !it.is_unicast_link_local() => 1,
        _ => 0,
    }
}

/// The RDMA ports of this machine, as the kernel lists them.
#[derive(Debug)]
pub struct Ports {
    devices: PathBuf,
    interfaces: PathBuf,
    /// The cache: when the GID tables were read, for which choice, and the ports that it allowed.
    read: Mutex<Option<(Instant, PortChoice, Vec<Port>)>>,
}

impl Default for Ports {
    fn default() -> Self {
        Self::under(Path::new("/sys/class"))
    }
}

impl Ports {
    /// Reads the ports from a sysfs tree at `class` instead of `/sys/class`.
    #[must_use]
    pub fn under(class: &Path) -> Self {
        Self {
            devices: class.join("infiniband"),
            interfaces: class.join("net"),
            read: Mutex::default(),
        }
    }

    /// Names of all devices.
    #[must_use]
    pub fn devices(&self) -> Vec<String> {
        names(&self.devices)
    }

    /// Returns the ports for connections whose local IP address is `local`. If there are several,
    /// the caller uses them in turn.
    ///
    /// The port that has the address `local` is preferred if `choice` allows it. On Ethernet, its
    /// RoCE v2 GID table lists `local`. On InfiniBand, its network interface does. Otherwise the
    /// result is the ports in `choice`, narrowed to those whose GIDs are closest to `peer`, if
    /// given.
    ///
    /// # Errors
    /// [`VerbsError::NoRoute`] if `choice` is empty, otherwise [`VerbsError::NoPort`].
    pub fn choose(
        &self,
        choice: &PortChoice,
        local: IpAddr,
        peer: Option<&[u8; 16]>,
    ) -> Result<Vec<Port>, VerbsError> {
        let local = local.to_canonical();
        let mut allowed = self.allowed(choice);
        let mut interfaces = interfaces().unwrap_or_default();
        interfaces.retain(|it| it.address == local);
        let is_routed = |port: &&Port| port.address() == local || self.carries(port, &interfaces);
        if let Some(port) = allowed.iter().find(is_routed) {
            return Ok(vec![port.clone()]);
        }
        if choice.is_empty() {
            return Err(VerbsError::NoRoute(local));
        }
        let fitness = |port: &Port| (peer.map(|peer| port.nearness(peer)), port.rank());
        let best = allowed.iter().map(fitness).max();
        let best = best.ok_or_else(|| VerbsError::NoPort(choice.to_string()))?;
        allowed.retain(|port| fitness(port) == best);
        allowed.dedup_by_key(|it| (it.device.clone(), it.port));
        Ok(allowed)
    }

    /// Returns every port that [`Ports::choose`] may return, each with its best-ranked address.
    #[must_use]
    pub fn candidates(&self, choice: &PortChoice) -> Vec<Port> {
        let mut ports = self.allowed(choice);
        if choice.is_empty() {
            let interfaces = interfaces().unwrap_or_default();
            ports.retain(|port| port.rank() > 0 || self.carries(port, &interfaces));
        }
        ports.sort_by_key(|it| (it.device.clone(), it.port, Reverse(it.rank())));
        ports.dedup_by_key(|it| (it.device.clone(), it.port));
        ports
    }

    /// The subnets that a port is attached to, each as its address and the length of its prefix.
    /// Link-local ones are left out, because all ports share them.
    #[must_use]
    pub fn subnets(&self, port: &Port) -> Vec<(IpAddr, u8)> {
        let mut found = interfaces().unwrap_or_default();
        found.retain(|it| {
            let is_own =
                it.address == port.address() || self.carries(port, std::slice::from_ref(it));
            is_own && rank_of(it.address) > 0
        });
        found.iter().map(|it| (it.address, it.prefix)).collect()
    }

    /// Every address of an active port that `choice` allows, port by port.
    fn allowed(&self, choice: &PortChoice) -> Vec<Port> {
        let mut read = self.read.lock().unwrap_or_else(PoisonError::into_inner);
        read.take_if(|(at, known, _)| at.elapsed() >= TABLES_KEPT || known != choice);
        let (.., ports) =
            read.get_or_insert_with(|| (Instant::now(), choice.clone(), self.read_tables(choice)));
        ports.clone()
    }

    fn read_tables(&self, choice: &PortChoice) -> Vec<Port> {
        let mut found = Vec::new();
        for device in self.devices() {
            for port in numbers(&self.devices.join(&device).join("ports")) {
                let state = self.folder(&device, port).join("state");
                if choice.allows(&device, port) && read(&state).contains("ACTIVE") {
                    found.extend(self.table(&device, port, &choice.gid_indices(&device, port)));
                }
            }
        }
        found
    }

    /// Returns the entries of a port's GID table at the `named` indices. If none is named, it
    /// returns all RoCE v2 entries, or the first entry on InfiniBand.
    fn table(&self, device: &str, port: u8, named: &[u8]) -> Vec<Port> {
        let folder = self.folder(device, port);
        let is_roce_v2 =
            |index: &u8| read(&folder.join(format!("gid_attrs/types/{index}"))) == "RoCE v2";
        let indices = match named {
            [] if self.is_infiniband(device, port) => vec![0],
            [] => numbers(&folder.join("gids")).filter(is_roce_v2).collect(),
            named => named.to_vec(),
        };
        let entry = |gid_index: u8| {
            let gid: Ipv6Addr = read(&folder.join(format!("gids/{gid_index}")))
                .parse()
                .ok()?;
            (!gid.is_unspecified()).then(|| Port {
                device: device.to_owned(),
                port,
                gid_index,
                gid: gid.octets(),
            })
        };
        indices.into_iter().filter_map(entry).collect()
    }

    /// Whether one of the interfaces runs IPoIB on this InfiniBand port.
    fn carries(&self, port: &Port, interfaces: &[Interface]) -> bool {
        let is_over_it = |interface: &Interface| {
            let folder = self.interfaces.join(&interface.name);
            // Interfaces count a device's ports from 0.
            let place: u16 = read(&folder.join("dev_port")).parse().unwrap_or(0);
            folder.join("device/infiniband").join(&port.device).exists()
                && place + 1 == u16::from(port.port)
        };
        self.is_infiniband(&port.device, port.port) && interfaces.iter().any(is_over_it)
    }

    fn is_infiniband(&self, device: &str, port: u8) -> bool {
        read(&self.folder(device, port).join("link_layer")) == "InfiniBand"
    }

    fn folder(&self, device: &str, port: u8) -> PathBuf {
        self.devices
            .join(device)
            .join("ports")
            .join(port.to_string())
    }
}

/// Lists a sysfs directory in numeric order. A missing directory gives an empty list.
fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect();
    names.sort_by_key(|name| (name.len(), name.clone()));
    names
}

fn numbers(folder: &Path) -> impl Iterator<Item = u8> + use<> {
    names(folder)
        .into_iter()
        .filter_map(|name| name.parse().ok())
}

/// Reads a sysfs value, or returns an empty string on failure, as for an unused GID entry.
fn read(path: &Path) -> String {
    fs::read_to_string(path)
        .unwrap_or_default()
        .trim()
        .to_owned()
}

struct Interface {
    name: String,
    address: IpAddr,
    /// The length of its subnet's prefix.
    prefix: u8,
}

fn interfaces() -> io::Result<Vec<Interface>> {
    let mut list = std::ptr::null_mut();
    // SAFETY: the kernel's list is written to a pointer of this frame and freed below.
    if unsafe { libc::getifaddrs(&raw mut list) } != 0 {
        return Err(io::Error::last_os_error());
    }
    let mut found = Vec::new();
    let mut next = list;
    // SAFETY: a list that ends with null; it is not freed before the end of the loop.
    while let Some(entry) = unsafe { next.as_ref() } {
        // SAFETY: entries without an address have null there, others a whole one of its family.
        if let Some(address) = unsafe { address_of(entry.ifa_addr) } {
            // SAFETY: every entry has a name that ends with zero.
            let name = unsafe { std::ffi::CStr::from_ptr(entry.ifa_name) };
            // SAFETY: the mask is null or a whole address, too.
            let prefix = match unsafe { address_of(entry.ifa_netmask) } {
                Some(IpAddr::V4(mask)) => mask.to_bits().count_ones() as u8,
                Some(IpAddr::V6(mask)) => mask.to_bits().count_ones() as u8,
                None => 128,
            };
            found.push(Interface {
                name: name.to_string_lossy().into_owned(),
                address,
                prefix,
            });
        }
        next = entry.ifa_next;
    }
    // SAFETY: the list came from `getifaddrs`, and nothing points into it any more.
    unsafe { libc::freeifaddrs(list) };
    Ok(found)
}

/// # Safety
/// `address` is null or points to a whole address of the family that it names.
unsafe fn address_of(address: *const libc::sockaddr) -> Option<IpAddr> {
    // SAFETY: the caller guarantees that `address` is null or a complete socket address.
    unsafe {
        match i32::from(address.as_ref()?.sa_family) {
            libc::AF_INET => {
                let address = address.cast::<libc::sockaddr_in>().read_unaligned();
                Some(IpAddr::from(address.sin_addr.s_addr.to_ne_bytes()))
            }
            libc::AF_INET6 => {
                let address = address.cast::<libc::sockaddr_in6>().read_unaligned();
                Some(IpAddr::from(address.sin6_addr.s6_addr))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests;
