//! The calls with which the daemon changes the policies of a running node.

use holdfast_qos::Flow;
use holdfast_transport::{TlsClient, TlsServer};
use holdfast_wire::SyncState;

use crate::{Demand, Denial, Node, QosSettings};

impl Node {
    /// Refuses TCP connections without TLS from now on, and presents this certificate.
    pub fn set_certificate(&self, server: TlsServer) {
        *self.shared.tls.server.write() = Some(server);
    }

    /// Replaces the CAs that verify other data nodes.
    pub fn set_node_ca(&self, client: TlsClient) {
        *self.shared.tls.client.write() = client;
    }

    /// Replaces the ticket holders and the tenants whose requests are refused.
    pub fn set_revocations(&self, holders: &[u64], tenants: &[u32]) {
        self.shared.revocations.set(holders, tenants);
    }

    /// Returns up to 256 different denials since the last call, each with its count.
    #[must_use]
    pub fn take_denials(&self) -> Vec<(Denial, u64)> {
        self.shared.denials.take()
    }

    /// Replaces the default scheduling settings. Call it before [`Node::start`].
    pub fn configure_qos(&self, settings: QosSettings) {
        let (qos, now_us) = (&self.shared.qos, self.shared.clock.monotonic_us());
        *qos.settings.lock() = settings;
        let repair = qos.tenant(Flow::REPAIR.id);
        repair.set(settings.repair_weight, (0, 0), now_us);
        let mut link = qos.link.lock();
        link.send.set_rate(settings.network_bytes_per_s, now_us);
        link.receive.set_rate(settings.network_bytes_per_s, now_us);
    }

    /// Sets a tenant's weight, and this node's share of its limits; 0 means no limit.
    pub fn set_tenant_qos(&self, tenant: u32, weight: u32, bytes_per_s: u64, ops_per_s: u64) {
        let now_us = self.shared.clock.monotonic_us();
        let tenant = self.shared.qos.tenant(tenant);
        tenant.set(weight, (bytes_per_s, ops_per_s), now_us);
    }

    /// Returns a limited tenant's demand for bytes and for operations since the last call.
    #[must_use]
    pub fn take_demand(&self, tenant: u32) -> [Demand; 2] {
        let now_us = self.shared.clock.monotonic_us();
        self.shared.qos.tenant(tenant).take_demand(now_us)
    }

    /// Drops the settings and counters of a deleted tenant.
    pub fn forget_tenant(&self, tenant: u32) {
        self.shared.qos.forget(tenant);
    }

    /// Sets the sync state of this node's records, and the node lease: the milliseconds for which
    /// the cluster cannot mark this node down.
    pub fn set_trust(&self, sync: SyncState, lease_ms: u64) {
        let until_ms = self.shared.clock.monotonic_ms().saturating_add(lease_ms);
        self.shared.trust.set(sync, until_ms);
    }

    /// Sets the cluster's time, by which tickets are issued and therefore checked.
    pub fn set_cluster_time(&self, unix_ms: u64) {
        self.shared.clock.follow_cluster(unix_ms);
    }

    /// Refuses durable writes under maps older than the one that this process joined with. This
    /// upholds the promises of an earlier process, which were only kept in memory, because every
    /// join raises the epoch.
    pub fn set_first_epoch(&self, epoch: u64) {
        self.shared.trust.set_first_epoch(epoch);
    }
}
