//! The state that all of a node's threads share: the store, the route, ticket keys and budgets.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use holdfast_tiers::TieredStore;
use holdfast_wire::{NodeTrust, TicketVerifier};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};

use crate::admission::budget::Budget;
use crate::admission::connection_slots::ConnectionSlots;
use crate::admission::denials::Denials;
use crate::admission::qos::Qos;
use crate::admission::revocations::Revocations;
use crate::durable::promises::Promises;
use crate::durable::trust::Trust;
use crate::rdma::device::{RdmaDevices, SEARCHES_MAX};
use crate::repair::delete_log::DeleteLog;
use crate::repair::rebalance_tombstones::RebalanceTombstones;
use crate::server::route::Route;
use crate::server::tls::Tls;
use crate::shm::regions::RegionBudget;
use crate::{Clock, NodeConfig};

/// The limit on the request bodies that may wait for one tenant's rate limits, in bytes.
pub(crate) const DEFERRED_BYTES_MAX: u64 = 64 << 20;

/// Prefetches in progress may take 1/N of the arena.
const PREFETCH_PART: u64 = 4;

/// The budgets of one tenant, which all its connections share.
#[derive(Debug)]
pub(crate) struct TenantBudgets {
    /// The budget for authenticated connections.
    pub(crate) connection_slots: Arc<Budget>,
    /// The budget for concurrent searches for RDMA ports.
    pub(crate) searches: Arc<Budget>,
    /// The budget for put payload that is granted but not yet received.
    pub(crate) grants: Arc<Budget>,
    /// The budget for blocks that are pinned by queued responses.
    pub(crate) pins: Arc<Budget>,
    /// The budget for the blocks of requests that wait for flash.
    pub(crate) reads: Arc<Budget>,
    /// The budget for blocks that are being prefetched from flash.
    pub(crate) prefetches: Arc<Budget>,
    /// The budget for the bodies of requests that wait for the tenant's rate limits.
    pub(crate) deferred: Arc<Budget>,
    /// The budget for shared-memory regions that callers offer.
    pub(crate) regions: RegionBudget,
}

pub(crate) struct Shared {
    pub(crate) config: NodeConfig,
    pub(crate) clock: Clock,
    /// Declared before `engine`, so that the arena is deregistered before it is unmapped.
    pub(crate) rdma_devices: Arc<RdmaDevices>,
    pub(crate) engine: TieredStore,
    /// The number of open connections, authenticated or not.
    pub(crate) connections: AtomicU32,
    pub(crate) connection_slots: ConnectionSlots,
    pub(crate) tls: Tls,
    verifier: RwLock<Arc<TicketVerifier>>,
    pub(crate) revocations: Revocations,
    route: RwLock<Arc<Route>>,
    tenants: Mutex<HashMap<u32, Arc<TenantBudgets>>>,
    /// Blocks that are read from flash ahead of their gets, over all tenants.
    pub(crate) prefetches: Arc<Budget>,
    /// The budget for the offered shared-memory regions of all tenants.
    pub(crate) regions: RegionBudget,
    dropped_spaces: RwLock<HashSet<u32>>,
    /// Cache blocks that a pull must not bring back.
    pub(crate) rebalance_tombstones: RebalanceTombstones,
    /// The recent deletes of cache blocks, for peers that missed them.
    pub(crate) delete_log: DeleteLog,
    pub(crate) denials: Denials,
    pub(crate) promises: Promises,
    pub(crate) trust: Trust,
    pub(crate) qos: Qos,
    stopping: AtomicBool,
    stop_at_ms: AtomicU64,
}

impl Shared {
    pub(crate) fn new(config: NodeConfig, clock: Clock, engine: TieredStore) -> Self {
        let verifier = TicketVerifier::new(config.identity.cluster, &[]);
        Self {
            clock,
            rdma_devices: Arc::new(RdmaDevices::open(config.rdma.clone(), engine.memory())),
            connections: AtomicU32::new(0),
            connection_slots: ConnectionSlots::new(config.connections_max),
            tls: Tls::default(),
            verifier: RwLock::new(Arc::new(verifier)),
            revocations: Revocations::default(),
            route: RwLock::default(),
            tenants: Mutex::default(),
            prefetches: Budget::new(engine.memory().arena_range().1 / PREFETCH_PART),
            regions: RegionBudget::of_node(config.connections_max),
            dropped_spaces: RwLock::default(),
            rebalance_tombstones: RebalanceTombstones::default(),
            delete_log: DeleteLog::new(engine.take_deletions(), config.identity.node),
            denials: Denials::default(),
            promises: Promises::default(),
            trust: Trust::default(),
            qos: Qos::default(),
            stopping: AtomicBool::new(false),
            stop_at_ms: AtomicU64::new(u64::MAX),
            engine,
            config,
        }
    }

    pub(crate) fn verifier(&self) -> Arc<TicketVerifier> {
        Arc::clone(&self.verifier.read())
    }

    pub(crate) fn set_verifier(&self, verifier: TicketVerifier) {
        *self.verifier.write() = Arc::new(verifier);
    }

    pub(crate) fn route(&self) -> Arc<Route> {
        Arc::clone(&self.route.read())
    }

    /// Returns the route, and blocks the installation of a newer one while the guard lives.
    ///
    /// Commit blocks under this guard. A group's new owner can list the group only after the new
    /// route is installed here, so it then sees all of those blocks.
    pub(crate) fn hold_route(&self) -> RwLockReadGuard<'_, Arc<Route>> {
        self.route.read()
    }

    /// Installs a route, unless the current one is newer.
    pub(crate) fn set_route(&self, route: Route) {
        let mut present = self.route.write();
        if route.epoch() >= present.epoch() {
            *present = Arc::new(route);
        }
    }

    /// Returns a tenant's budgets. Creating new ones also frees those that are no longer in use.
    pub(crate) fn tenant(&self, tenant: u32) -> Arc<TenantBudgets> {
        let mut tenants = self.tenants.lock();
        if !tenants.contains_key(&tenant) {
            tenants.retain(|_, budgets| Arc::strong_count(budgets) > 1);
        }
        let budgets = tenants.entry(tenant).or_insert_with(|| {
            Arc::new(TenantBudgets {
                connection_slots: self.connection_slots.share(),
                searches: Budget::new(SEARCHES_MAX / 2),
                grants: Budget::new(self.config.tenant_bytes_in_flight_max),
                pins: Budget::new(self.config.pin_bytes_max),
                reads: Budget::new(self.config.pin_bytes_max),
                prefetches: Budget::new(self.config.pin_bytes_max),
                deferred: Budget::new(DEFERRED_BYTES_MAX),
                regions: RegionBudget::of_tenant(self.config.connections_max),
            })
        });
        Arc::clone(budgets)
    }

    /// Returns the granted bytes and the pinned bytes of all tenants.
    pub(crate) fn bytes_in_flight(&self) -> (u64, u64) {
        let tenants = self.tenants.lock();
        tenants.values().fold((0, 0), |(grants, pins), tenant| {
            (
                grants + tenant.grants.used_bytes(),
                pins + tenant.pins.used_bytes() + tenant.reads.used_bytes(),
            )
        })
    }

    /// Drops a space and remembers its number, so that tickets that are still valid cannot use it.
    /// Space numbers are never reused.
    pub(crate) fn drop_space(&self, space: u32) {
        self.dropped_spaces.write().insert(space);
        self.engine.drop_space(space);
        self.promises.drop_space(space);
    }

    pub(crate) fn is_dropped(&self, space: u32) -> bool {
        let dropped = self.dropped_spaces.read();
        !dropped.is_empty() && dropped.contains(&space)
    }

    pub(crate) fn trust(&self) -> NodeTrust {
        self.trust.report(&self.clock, self.is_stopping())
    }

    pub(crate) fn stop(&self, at_ms: u64) {
        self.stop_at_ms.fetch_min(at_ms, Ordering::SeqCst);
        self.stopping.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    pub(crate) fn stop_at_ms(&self) -> u64 {
        self.stop_at_ms.load(Ordering::SeqCst)
    }
}
