use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use holdfast_engine::Engine;
use holdfast_tiers::{TierError, TieredStore};
use holdfast_transport::Listener;
use holdfast_wire::{BlockId, TicketVerifier, bitmap_get};
use mio::Poll;
use parking_lot::Mutex;

use crate::durable::repair::RepairState;
use crate::repair::rebuild::Rebuild;
use crate::server::inbox::Inbox;
use crate::server::reactor::Reactor;
use crate::server::route::{Route, check_bitmap};
use crate::server::shared::Shared;
use crate::{Clock, NodeConfig, NodeError, NodeStats};

/// The number of slots that one call of background work scans.
const BACKGROUND_SLOTS: usize = 16_384;

/// How long a stopping node waits for its pending flash writes.
const FLASH_CLOSE_DEADLINE: Duration = Duration::from_secs(10);

/// A data node: chunk engine and block-protocol server in threads of its own.
///
/// Nothing is served before [`Node::start`], and nothing is owned before the first
/// [`Node::set_route`]: until then puts and deletes are answered `NotOwner`.
pub struct Node {
    pub(crate) shared: Arc<Shared>,
    running: Mutex<Option<Running>>,
    retain_cursor: Mutex<u64>,
    pub(crate) rebuild: Rebuild,
    pub(crate) repair: RepairState,
}

struct Running {
    tcp_address: SocketAddr,
    unix_path: Option<PathBuf>,
    inboxes: Vec<Arc<Inbox>>,
    threads: Vec<JoinHandle<()>>,
}

impl Node {
    /// Creates the in-memory store and opens the flash. The node does not listen yet.
    ///
    /// # Errors
    /// A setting is out of range, memory cannot be allocated, or the flash cannot be used.
    pub fn new(config: NodeConfig, clock: Clock) -> Result<Self, NodeError> {
        let mut config = config.validate()?;
        let store = open_store(&mut config, &clock)?;
        Self::over(store, config, clock)
    }

    /// Creates a node on a store that is already open, such as one on a test's simulated disk.
    ///
    /// # Errors
    /// A setting is out of range.
    pub fn over(store: TieredStore, config: NodeConfig, clock: Clock) -> Result<Self, NodeError> {
        let config = config.validate()?;
        Ok(Self {
            shared: Arc::new(Shared::new(config, clock, store)),
            running: Mutex::new(None),
            retain_cursor: Mutex::new(0),
            rebuild: Rebuild::default(),
            repair: RepairState::default(),
        })
    }

    /// Returns the name of each RDMA device, with the reason if the device is unusable.
    #[must_use]
    pub fn rdma_devices(&self) -> Vec<(String, Option<String>)> {
        self.shared.rdma_devices.states()
    }

    /// Reads the RDMA devices' asynchronous events; call it regularly. Returns the device and
    /// number of each port that has failed, with the reason, or has returned.
    pub fn take_rdma_events(&self) -> Vec<(String, u8, Option<String>)> {
        let changes = self.shared.rdma_devices.take_events();
        if !changes.is_empty()
            && let Some(running) = &*self.running.lock()
        {
            for inbox in &running.inboxes {
                // If the wakeup fails, the reactor notices the failure at its next tick.
                let _ = inbox.wake();
            }
        }
        changes
    }

    /// Listens at `tcp_address` (`host:port`, port 0 takes any) and at a Unix socket, and serves.
    ///
    /// # Errors
    /// An address cannot be listened at, a thread cannot be made, or it was started before.
    pub fn start(&self, tcp_address: &str, unix_path: Option<&Path>) -> Result<(), NodeError> {
        let mut running = self.running.lock();
        if running.is_some() || self.shared.is_stopping() {
            return Err(NodeError::Started);
        }
        *running = Some(self.run(tcp_address, unix_path)?);
        Ok(())
    }

    fn run(&self, tcp_address: &str, unix_path: Option<&Path>) -> Result<Running, NodeError> {
        let tcp = listen_tcp(tcp_address)?;
        let bound = tcp.tcp_address().ok_or_else(|| NodeError::Address {
            address: tcp_address.to_owned(),
        })?;
        let mut listeners = vec![tcp];
        if let Some(path) = unix_path {
            let unix = Listener::bind_unix(path).map_err(|source| NodeError::ListenUnix {
                path: path.to_owned(),
                source,
            })?;
            listeners.push(unix);
        }
        let failed = |reactor| move |source| NodeError::Reactor { reactor, source };
        let mut polls = Vec::new();
        let mut inboxes = Vec::new();
        for reactor in 0..self.shared.config.reactors {
            let poll = Poll::new().map_err(failed(reactor))?;
            let inbox = Inbox::new(poll.registry()).map_err(failed(reactor))?;
            inboxes.push(Arc::new(inbox));
            polls.push(poll);
        }
        let mut reactors = Vec::new();
        for (number, (poll, inbox)) in polls.into_iter().zip(&inboxes).enumerate() {
            // The first reactor accepts all connections and distributes them.
            let listeners = std::mem::take(&mut listeners);
            let (shared, inbox) = (Arc::clone(&self.shared), Arc::clone(inbox));
            let reactor = Reactor::new(shared, inbox, inboxes.clone(), listeners, poll);
            reactors.push(reactor.map_err(failed(number as u32))?);
        }
        let mut running = Running {
            tcp_address: bound,
            unix_path: unix_path.map(Path::to_owned),
            inboxes,
            threads: Vec::new(),
        };
        for (number, reactor) in reactors.into_iter().enumerate() {
            let thread = thread::Builder::new()
                .name(format!("holdfast-node-{number}"))
                .spawn(move || reactor.run())
                .map_err(failed(number as u32))?;
            running.threads.push(thread);
        }
        Ok(running)
    }

    /// Returns the TCP address that the node listens on, or `None` before it has started.
    #[must_use]
    pub fn tcp_address(&self) -> Option<SocketAddr> {
        self.running
            .lock()
            .as_ref()
            .map(|running| running.tcp_address)
    }

    /// Returns the path of the Unix socket that the node listens on, if any.
    #[must_use]
    pub fn unix_path(&self) -> Option<PathBuf> {
        self.running
            .lock()
            .as_ref()
            .and_then(|running| running.unix_path.clone())
    }

    /// Replaces the (key id, Ed25519 public key) pairs that tickets are checked with.
    pub fn set_ticket_keys(&self, keys: &[(u64, [u8; 32])]) {
        let cluster = self.shared.config.identity.cluster;
        self.shared.set_verifier(TicketVerifier::new(cluster, keys));
    }

    /// Sets the placement groups that this node owns, unless a newer epoch is installed. `owned`
    /// holds one bitmap per owner position, starting with the first owner; group g is bit g % 8 of
    /// byte g / 8. A space with n copies uses the first n positions.
    ///
    /// # Errors
    /// [`NodeError::Bitmap`] when the bitmap's length does not match.
    pub fn set_route(&self, epoch: u64, group_count: u32, owned: &[u8]) -> Result<(), NodeError> {
        self.shared
            .set_route(Route::new(epoch, group_count, owned)?);
        Ok(())
    }

    /// Runs one bounded step of a scan that drops the blocks of groups not set in `keep`, and
    /// returns true when the scan is complete. Spaces numbered above `space_last` are skipped,
    /// because the caller does not know them yet, and they may have more owners than others.
    ///
    /// # Errors
    /// [`NodeError::Bitmap`] when the bitmap's length does not match.
    pub fn retain_groups(
        &self,
        group_count: u32,
        keep: &[u8],
        space_last: u32,
    ) -> Result<bool, NodeError> {
        check_bitmap(group_count, keep)?;
        let keep = |space, group| space > space_last || bitmap_get(keep, group as usize);
        let mut cursor = self.retain_cursor.lock();
        let engine = &self.shared.engine;
        *cursor = engine.retain_groups(*cursor, BACKGROUND_SLOTS, group_count, &keep);
        Ok(*cursor == 0)
    }

    /// Drops the blocks on flash of all spaces that are not in `alive`. Call it once after the
    /// start, before the first route is set.
    pub fn set_spaces_alive(&self, alive: &[u32]) {
        self.shared.engine.set_spaces_alive(alive);
    }

    /// Returns the incarnation, which changes whenever the node starts with an empty store.
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        self.shared.config.identity.incarnation
    }

    /// Drops a deleted space for good: its number is never served again.
    pub fn drop_space(&self, space: u32) {
        self.shared.drop_space(space);
    }

    /// Bounds a tenant's bytes; `None` lifts the bound.
    pub fn set_tenant_limit(&self, tenant: u32, limit_bytes: Option<u64>) {
        self.shared.engine.set_tenant_limit(tenant, limit_bytes);
    }

    /// Drops some expired blocks; returns how many. Bounded work.
    pub fn sweep(&self) -> usize {
        let now_ms = self.shared.clock.monotonic_ms();
        self.shared.engine.memory().sweep(now_ms, BACKGROUND_SLOTS)
    }

    /// Returns the store and the time by which it counts, for the upkeep of its retentions.
    #[must_use]
    pub fn store(&self) -> (&TieredStore, u64) {
        (&self.shared.engine, self.shared.clock.monotonic_ms())
    }

    /// Returns the node's counters and gauges.
    #[must_use]
    pub fn stats(&self) -> NodeStats {
        let (granted_bytes, pinned_bytes) = self.shared.bytes_in_flight();
        let flash = self.shared.engine.stats();
        let damaged = flash.as_ref().map_or(0, |it| it.flash.durable_damaged);
        let mut stats = NodeStats {
            engine: self.shared.engine.memory().stats(),
            flash,
            connections: self.shared.connections.load(Ordering::Relaxed),
            epoch: self.shared.route().epoch(),
            tenant_traffic: self.shared.qos.traffic(),
            granted_bytes,
            pinned_bytes,
            chunks_to_rebuild: self.rebuild.missing() + self.repair.missing() + damaged,
            ..NodeStats::default()
        };
        self.shared.add_cache_use(&mut stats);
        if let Some(running) = &*self.running.lock() {
            for inbox in &running.inboxes {
                stats.add(&inbox.counters);
            }
        }
        stats
    }

    /// Fault injection for tests: flips one bit of a stored block; false when it is not stored.
    ///
    /// # Errors
    /// [`NodeError::FaultInjection`] unless the node was made with `fault_injection`.
    pub fn flip_bit(&self, space: u32, id: &BlockId, bit: u64) -> Result<bool, NodeError> {
        if !self.shared.config.fault_injection {
            return Err(NodeError::FaultInjection);
        }
        let mut blocks = Vec::new();
        let now_ms = self.shared.clock.monotonic_ms();
        self.shared.engine.get(space, &[*id], now_ms, &mut blocks);
        let Some(Some(block)) = blocks.pop() else {
            return Ok(false);
        };
        let bits = block.block_bytes() as u64 * 8;
        let byte = (bit % bits) / 8;
        // SAFETY: the arena is mapped writable, and the pin keeps the byte in this block. Readers
        // may see the change, as they would see real corruption.
        unsafe {
            let address = block.as_ptr().cast_mut().add(byte as usize);
            address.write_volatile(address.read_volatile() ^ (1 << (bit % 8)));
        }
        Ok(true)
    }

    /// Stops accepting requests, gives those in progress `deadline_ms` to finish, and closes all
    /// connections. Pending flash writes then get ten more seconds.
    pub fn stop(&self, deadline_ms: u32) {
        let now_ms = self.shared.clock.monotonic_ms();
        self.shared.stop(now_ms + u64::from(deadline_ms));
        let threads = match &mut *self.running.lock() {
            Some(running) => {
                for inbox in &running.inboxes {
                    // If the wakeup fails, the reactor notices the stop at its next tick.
                    let _ = inbox.wake();
                }
                std::mem::take(&mut running.threads)
            }
            None => Vec::new(),
        };
        for thread in threads {
            // A reactor catches its own panics, so the join cannot fail.
            let _ = thread.join();
        }
        self.shared.engine.close(FLASH_CLOSE_DEADLINE);
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop(0);
    }
}

/// Opens the in-memory store, and the flash tier if one is configured. The incarnation is taken
/// from the flash, so a node that restarts with its flash keeps its identity.
fn open_store(config: &mut NodeConfig, clock: &Clock) -> Result<TieredStore, NodeError> {
    let Some(settings) = &config.flash else {
        return Ok(TieredStore::in_memory(Engine::new(config.engine.clone())?));
    };
    config.engine.page_slots = true;
    let memory = Engine::new(config.engine.clone())?;
    let identity = &mut config.identity;
    let calendar_ms = clock.wall_s() * 1000;
    let (flash, report) = settings
        .open(identity.cluster, identity.node, calendar_ms)
        .map_err(TierError::from)?;
    identity.incarnation = report.incarnation();
    let ahead_ms = calendar_ms.saturating_sub(clock.monotonic_ms());
    Ok(TieredStore::over_flash(memory, flash, ahead_ms)?)
}

fn listen_tcp(address: &str) -> Result<Listener, NodeError> {
    let unusable = || NodeError::Address {
        address: address.to_owned(),
    };
    let mut addresses = address.to_socket_addrs().map_err(|_| unusable())?;
    let resolved = addresses.next().ok_or_else(unusable)?;
    Listener::bind_tcp(resolved).map_err(|source| NodeError::ListenTcp {
        address: address.to_owned(),
        source,
    })
}
