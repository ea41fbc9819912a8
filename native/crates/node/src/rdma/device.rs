//! The node's RDMA devices, each with the arena registered.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use holdfast_engine::Engine;
use holdfast_verbs::{
    Access, Domain, MemoryRegion, Port, Ports, VerbsError, WHOLE_DEVICE, port_failure,
};
use holdfast_wire::Endpoint;
use parking_lot::RwLock;

use crate::admission::budget::Budget;
use crate::rdma::settings::RdmaSettings;

/// The limit on concurrent searches for a caller's RDMA port. Each search takes a thread.
pub(crate) const SEARCHES_MAX: u64 = 256;

/// An RDMA device and its registration of the arena.
pub(crate) struct RdmaDevice {
    pub(crate) domain: Arc<Domain>,
    arena: Arc<ArenaRegions>,
    /// The ports that have failed since the device was opened, and have not returned.
    down: RwLock<BTreeSet<u8>>,
    /// The number of port failures so far. It is raised after `down` has changed.
    pub(super) failures: AtomicUsize,
}

/// The arena's extents as registered with one device, for local access only.
struct ArenaRegions {
    domain: Arc<Domain>,
    first_byte: usize,
    extent_bytes: usize,
    /// The registration of each extent. After an extent is remapped, it is `None` until next used.
    extents: Vec<RwLock<Option<MemoryRegion>>>,
}

/// The local device and port of a caller's queue pair.
pub(crate) struct RdmaPath {
    pub(super) rdma_device: Arc<RdmaDevice>,
    pub(super) port: Port,
}

pub(crate) struct RdmaDevices {
    pub(crate) settings: RdmaSettings,
    pub(crate) searches: Arc<Budget>,
    ports: Ports,
    /// The number of ports chosen so far, for round-robin selection.
    turn: AtomicUsize,
    rdma_devices: HashMap<String, Arc<RdmaDevice>>,
    /// Devices that cannot be used, and why.
    unusable: Vec<(String, String)>,
}

impl RdmaDevices {
    /// Opens every allowed device and registers the arena with it. Registration takes about a
    /// second for a few gigabytes.
    pub(crate) fn open(settings: Option<RdmaSettings>, engine: &Engine) -> Self {
        let ports = Ports::default();
        let mut rdma_devices = HashMap::new();
        let mut unusable = Vec::new();
        if let Some(settings) = &settings {
            let names = match settings.ports.is_empty() {
                true => ports.devices(),
                false => settings.ports.devices(),
            };
            for name in names {
                match RdmaDevice::open(&name, engine) {
                    Ok(rdma_device) => {
                        rdma_devices.insert(name, Arc::new(rdma_device));
                    }
                    Err(error) => unusable.push((name, error.to_string())),
                }
            }
        }
        let arenas: Vec<_> = rdma_devices
            .values()
            .map(|rdma_device| Arc::clone(&rdma_device.arena))
            .collect();
        if !arenas.is_empty() {
            engine.watch_extents(move |extent| {
                for arena in &arenas {
                    *arena.extents[extent as usize].write() = None;
                }
            });
        }
        Self {
            settings: settings.unwrap_or_default(),
            searches: Budget::new(SEARCHES_MAX),
            ports,
            turn: AtomicUsize::new(0),
            rdma_devices,
            unusable,
        }
    }

    /// Whether callers can be offered RDMA.
    pub(crate) fn is_usable(&self) -> bool {
        !self.rdma_devices.is_empty()
    }

    /// Returns the name of each allowed device, with the reason if it is unusable.
    pub(crate) fn states(&self) -> Vec<(String, Option<String>)> {
        let usable = self.rdma_devices.keys().map(|name| (name.clone(), None));
        let unusable = self.unusable.iter().cloned();
        usable
            .chain(unusable.map(|(name, why)| (name, Some(why))))
            .collect()
    }

    /// See [`crate::Node::take_rdma_events`].
    pub(crate) fn take_events(&self) -> Vec<(String, u8, Option<String>)> {
        let mut changes = Vec::new();
        for (name, rdma_device) in &self.rdma_devices {
            for event in rdma_device.domain.take_events() {
                let (port, down) = (event.port, &rdma_device.down);
                if port != WHOLE_DEVICE && !self.settings.ports.allows(name, port) {
                    continue;
                }
                if event.is_down && down.write().insert(port) {
                    rdma_device.failures.fetch_add(1, Ordering::Release);
                    changes.push((name.clone(), port, Some(port_failure(name, port))));
                } else if !event.is_down && down.write().remove(&port) {
                    changes.push((name.clone(), port, None));
                }
            }
        }
        changes
    }

    /// Chooses the device and port for a caller that connected to `local`. May take a second.
    pub(crate) fn path_to(&self, local: IpAddr, peer: &Endpoint) -> Result<RdmaPath, String> {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let ports = self
            .ports
            .choose(&self.settings.ports, local, Some(&peer.gid));
        let mut ports = ports.map_err(|error| {
            let mut all = self.rdma_devices.values();
            let failure =
                all.find_map(|it| Some(port_failure(it.domain.name(), *it.down.read().first()?)));
            failure.map_or_else(|| error.to_string(), |why| format!("{why} ({error})"))
        })?;
        let port = ports.swap_remove(turn % ports.len());
        let rdma_device = self.rdma_devices.get(&port.device).cloned();
        let rdma_device = rdma_device
            .ok_or_else(|| format!("{} was unusable when the node started", port.device))?;
        if let Some(why) = rdma_device.failure(port.port) {
            return Err(why);
        }
        let resolved = rdma_device.domain.resolve(&port, peer.gid, peer.lid);
        resolved.map_err(|error| error.to_string())?;
        Ok(RdmaPath { rdma_device, port })
    }
}

impl RdmaDevice {
    fn open(name: &str, engine: &Engine) -> Result<Self, VerbsError> {
        let domain = Domain::open(name)?;
        let (first_byte, bytes) = engine.arena_range();
        let extent_bytes = engine.extent_bytes() as usize;
        let count = bytes as usize / extent_bytes;
        let arena = ArenaRegions {
            domain: Arc::clone(&domain),
            first_byte: first_byte as usize,
            extent_bytes,
            extents: (0..count).map(|_| RwLock::default()).collect(),
        };
        for extent in 0..count {
            arena.register(extent)?;
        }
        Ok(Self {
            domain,
            arena: Arc::new(arena),
            down: RwLock::default(),
            failures: AtomicUsize::new(0),
        })
    }

    /// Returns why a port cannot be used, if it or the whole device has failed.
    pub(super) fn failure(&self, port: u8) -> Option<String> {
        if self.failures.load(Ordering::Acquire) == 0 {
            return None;
        }
        let down = self.down.read();
        let failed = down.get(&WHOLE_DEVICE).or_else(|| down.get(&port))?;
        Some(port_failure(self.domain.name(), *failed))
    }

    /// Returns the device's local key for the arena block at `address`, which must be pinned.
    pub(crate) fn key_of(&self, address: *const u8) -> io::Result<u32> {
        self.arena.key_of(address).map_err(io::Error::other)
    }
}

impl ArenaRegions {
    fn key_of(&self, address: *const u8) -> Result<u32, VerbsError> {
        let extent = (address as usize - self.first_byte) / self.extent_bytes;
        if let Some(region) = &*self.extents[extent].read() {
            return Ok(region.local_key());
        }
        self.register(extent)
    }

    fn register(&self, extent: usize) -> Result<u32, VerbsError> {
        let mut place = self.extents[extent].write();
        if let Some(region) = &*place {
            return Ok(region.local_key());
        }
        let address = (self.first_byte + extent * self.extent_bytes) as *mut u8;
        // SAFETY: the arena stays mapped while the node has an engine, which outlives its
        // connections and their work. The region is deregistered before its extent is remapped.
        let region = unsafe {
            self.domain
                .register(address, self.extent_bytes, Access::Local)?
        };
        let key = region.local_key();
        *place = Some(region);
        Ok(key)
    }
}
