//! The data node.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroUsize;
use std::path::PathBuf;

use holdfast_engine::SpaceSpec;
use holdfast_node::{
    Clock, FlashSettings, Identity, Node as Server, NodeConfig, Peer, PullRequest, QosSettings,
    Rebuilt, SurveyRequest, SurveyedSpace,
};
use holdfast_wire::SyncState;
use pyo3::buffer::PyBuffer;
use pyo3::exceptions::PyConnectionError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyMapping};

use crate::cipher::{EncryptionKey, keys_of};
use crate::durable_survey::{survey_request, use_ticket};
use crate::errors::{NodeError, exactly, node_error, value_error};
use crate::node_config::{engine_config, rdma_settings};
use crate::node_stats::{DenialTuple, denial_tuple, stats_dict};
use crate::retentions::Retentions;
use crate::tls::{NodeCertificate, trusting};

/// A space, for background work: (tenant, block_bytes, ttl_s, priority, owners, durable).
type SpaceTuple = (u32, u32, u32, u8, u8, bool);

/// (chunks still planned, chunks rebuilt, bytes rebuilt, bytes read, chunks failed, chunks refused
/// for lack of space)
type RebuiltTuple = (u64, u64, u64, u64, u64, u64);

/// A data node's native half. Every call that may wait releases the GIL.
#[pyclass(module = "holdfast_native", frozen)]
pub struct Node(pub(crate) Server);

#[pymethods]
impl Node {
    #[new]
    #[pyo3(signature = (
        *,
        cluster,
        node,
        incarnation,
        arena_bytes,
        extent_bytes = 16 << 20,
        prefault = true,
        huge_pages = true,
        reactors = 1,
        spin_us = None,
        connections_max = 1024,
        grant_bytes_max = 256 << 20,
        tenant_bytes_in_flight_max = 1 << 30,
        pin_bytes_max = 1 << 30,
        idle_deadline_ms = 300_000,
        flash_path = None,
        flash_bytes = 0,
        flash_write_bytes_per_s = 0,
        flash_durable_percent = 0,
        flash_durable_only = false,
        flash_distrusted = false,
        flash_failed_file = None,
        flash_known_spaces = None,
        flash_master_keys = None,
        rdma = false,
        rdma_device = "",
        rdma_pairs_max = 512,
        rdma_traffic_class = 0,
        rdma_service_level = 0,
        rails = None,
        fault_injection = false,
    ))]
    #[expect(clippy::too_many_arguments, reason = "keywords of the Python face")]
    fn new(
        py: Python<'_>,
        cluster: &[u8],
        node: u64,
        incarnation: u64,
        arena_bytes: u64,
        extent_bytes: u64,
        prefault: bool,
        huge_pages: bool,
        reactors: u32,
        spin_us: Option<u32>,
        connections_max: u32,
        grant_bytes_max: u64,
        tenant_bytes_in_flight_max: u64,
        pin_bytes_max: u64,
        idle_deadline_ms: u32,
        flash_path: Option<PathBuf>,
        flash_bytes: u64,
        flash_write_bytes_per_s: u64,
        flash_durable_percent: u8,
        flash_durable_only: bool,
        flash_distrusted: bool,
        flash_failed_file: Option<PathBuf>,
        flash_known_spaces: Option<Vec<u32>>,
        flash_master_keys: Option<Vec<PyRef<'_, EncryptionKey>>>,
        rdma: bool,
        rdma_device: &str,
        rdma_pairs_max: u32,
        rdma_traffic_class: u8,
        rdma_service_level: u8,
        rails: Option<Vec<(IpAddr, u16)>>,
        fault_injection: bool,
    ) -> PyResult<Self> {
        let flash = flash_path.map(|path| FlashSettings {
            path,
            bytes: flash_bytes,
            write_bytes_per_s: flash_write_bytes_per_s,
            durable_percent: flash_durable_percent,
            durable_only: flash_durable_only,
            distrusted: flash_distrusted,
            failed_file: flash_failed_file,
            known_spaces: flash_known_spaces.unwrap_or_default(),
            master_keys: keys_of(flash_master_keys),
        });
        let memory = (arena_bytes, extent_bytes, prefault, huge_pages);
        let priority = (rdma_traffic_class, rdma_service_level);
        let config = NodeConfig {
            identity: Identity {
                cluster: exactly("cluster", cluster)?,
                node,
                incarnation,
            },
            engine: engine_config(memory),
            reactors,
            spin_us,
            connections_max,
            grant_bytes_max,
            tenant_bytes_in_flight_max,
            pin_bytes_max,
            idle_deadline_ms,
            flash,
            rdma: rdma.then_some(rdma_settings(rdma_device, priority, rdma_pairs_max)?),
            rails: rails.into_iter().flatten().map(SocketAddr::from).collect(),
            fault_injection,
        };
        let server = py.detach(|| Server::new(config, Clock::system()));
        server.map(Self).map_err(node_error)
    }

    fn start(&self, py: Python<'_>, tcp_address: &str, unix_path: Option<PathBuf>) -> PyResult<()> {
        py.detach(|| self.0.start(tcp_address, unix_path.as_deref()))
            .map_err(node_error)
    }

    #[getter]
    fn tcp_address(&self) -> PyResult<String> {
        let address = self.0.tcp_address().map(|it| it.to_string());
        address.ok_or_else(|| NodeError::new_err("the node is not started; call start first"))
    }

    #[getter]
    fn rdma_devices(&self) -> Vec<(String, Option<String>)> {
        self.0.rdma_devices()
    }

    fn take_rdma_events(&self) -> Vec<(String, u8, Option<String>)> {
        self.0.take_rdma_events()
    }

    #[getter]
    fn unix_path(&self) -> Option<String> {
        let path = self.0.unix_path()?;
        Some(path.to_string_lossy().into_owned())
    }

    fn set_ticket_keys(&self, keys: Vec<(u64, Vec<u8>)>) -> PyResult<()> {
        let keys: Vec<(u64, [u8; 32])> = keys
            .into_iter()
            .map(|(id, key)| Ok((id, exactly("public key", &key)?)))
            .collect::<PyResult<_>>()?;
        self.0.set_ticket_keys(&keys);
        Ok(())
    }

    fn set_revocations(&self, holders: Vec<u64>, tenants: Vec<u32>) {
        self.0.set_revocations(&holders, &tenants);
    }

    fn set_certificate(&self, certificate: &NodeCertificate) {
        self.0.set_certificate(certificate.0.clone());
    }

    fn set_node_ca(&self, authorities: &[u8]) -> PyResult<()> {
        self.0.set_node_ca(trusting(authorities)?);
        Ok(())
    }

    fn set_route(&self, epoch: u64, group_count: u32, owned: &[u8]) -> PyResult<()> {
        self.0
            .set_route(epoch, group_count, owned)
            .map_err(node_error)
    }

    fn retain_groups(
        &self,
        py: Python<'_>,
        group_count: u32,
        keep: &[u8],
        space_last: u32,
    ) -> PyResult<bool> {
        py.detach(|| self.0.retain_groups(group_count, keep, space_last))
            .map_err(node_error)
    }

    fn drop_space(&self, py: Python<'_>, space: u32) {
        py.detach(|| self.0.drop_space(space));
    }

    fn set_spaces_alive(&self, py: Python<'_>, spaces: Vec<u32>) {
        py.detach(|| self.0.set_spaces_alive(&spaces));
    }

    #[getter]
    fn incarnation(&self) -> u64 {
        self.0.incarnation()
    }

    fn set_tenant_limit(&self, tenant: u32, limit_bytes: Option<u64>) {
        self.0.set_tenant_limit(tenant, limit_bytes);
    }

    fn configure_qos(
        &self,
        network_bytes_per_s: u64,
        repair_weight: u32,
        short_turn_bytes: NonZeroUsize,
        credit_bytes: u64,
        wait_percent_max: u8,
    ) {
        self.0.configure_qos(QosSettings {
            network_bytes_per_s,
            repair_weight,
            short_turn_bytes: short_turn_bytes.get(),
            credit_bytes,
            wait_percent_max,
        });
    }

    fn set_tenant_qos(&self, tenant: u32, weight: u32, bytes_per_s: u64, ops_per_s: u64) {
        self.0
            .set_tenant_qos(tenant, weight, bytes_per_s, ops_per_s);
    }

    fn take_demand(&self, tenant: u32) -> [(u64, u64, bool); 2] {
        let demands = self.0.take_demand(tenant);
        demands.map(|it| (it.requested, it.debt, it.was_throttled))
    }

    fn forget_tenant(&self, tenant: u32) {
        self.0.forget_tenant(tenant);
    }

    #[getter]
    fn retentions(this: Py<Self>) -> Retentions {
        Retentions(this)
    }

    fn sweep(&self, py: Python<'_>) -> usize {
        py.detach(|| self.0.sweep())
    }

    fn scrub(&self, py: Python<'_>, cursor: u64, bytes_max: u64) -> (u64, u64, u64, u64) {
        let scrubbed = py.detach(|| self.0.scrub(cursor, bytes_max));
        (
            scrubbed.next,
            scrubbed.blocks,
            scrubbed.bytes,
            scrubbed.corrupt,
        )
    }

    #[expect(clippy::too_many_arguments, reason = "agreed with the Python side")]
    fn pull(
        &self,
        py: Python<'_>,
        peer_address: String,
        peer_node: u64,
        ticket: &[u8],
        group_count: u32,
        groups: Vec<u8>,
        cursor: u128,
        bytes_max: u64,
        deadline_ms: u32,
        spaces: &Bound<'_, PyMapping>,
    ) -> PyResult<(u128, u64, u64)> {
        let spaces = surveyed_spaces(spaces, &HashMap::new(), false)?.into_iter();
        let spaces = spaces.map(|(number, space)| (number, space.spec)).collect();
        let request = PullRequest {
            peer_address,
            peer_node,
            ticket: exactly("ticket", ticket)?,
            group_count,
            groups,
            cursor,
            bytes_max,
            deadline_ms,
            spaces,
        };
        let result = py.detach(|| self.0.pull(&request)).map_err(node_error)?;
        Ok((result.next_cursor, result.blocks, result.bytes))
    }

    #[expect(clippy::too_many_arguments, reason = "agreed with the Python side")]
    fn survey(
        &self,
        py: Python<'_>,
        nodes: Vec<(u64, String, bool)>,
        ticket: &[u8],
        width: u32,
        owners: PyBuffer<i32>,
        previous: PyBuffer<i32>,
        groups: Vec<u8>,
        first_group: u32,
        spaces: &Bound<'_, PyMapping>,
        data_chunks: HashMap<u32, u8>,
        leftover_after_ms: u64,
        torn_after_ms: u64,
        deadline_ms: u32,
    ) -> PyResult<(u32, u64, u64, u64, u64)> {
        let rows = (owners.to_vec(py)?, previous.to_vec(py)?);
        let spaces = surveyed_spaces(spaces, &data_chunks, false)?;
        let mut request = SurveyRequest {
            first_group,
            leftover_after_ms,
            torn_after_ms,
            ..survey_request(nodes, width, rows, groups, spaces, deadline_ms)
        };
        use_ticket(&mut request, ticket)?;
        let found = py.detach(|| self.0.survey(&request)).map_err(node_error)?;
        Ok((
            found.next_group,
            found.missing,
            found.dropped,
            found.unheard,
            0,
        ))
    }

    fn rebuild(
        &self,
        py: Python<'_>,
        ticket: &[u8],
        bytes_max: u64,
        deadline_ms: u32,
    ) -> PyResult<RebuiltTuple> {
        let ticket = exactly("ticket", ticket)?;
        let done = py.detach(|| self.0.rebuild(&ticket, bytes_max, deadline_ms));
        Ok(rebuilt_tuple(done))
    }

    fn repair(
        &self,
        py: Python<'_>,
        ticket: &[u8],
        bytes_max: u64,
        deadline_ms: u32,
    ) -> PyResult<(RebuiltTuple, bool, Vec<u32>)> {
        let ticket = exactly("ticket", ticket)?;
        let done = py.detach(|| self.0.repair(&ticket, bytes_max, deadline_ms));
        Ok((rebuilt_tuple(done.rebuilt), done.is_move, done.complete))
    }

    fn take_repair_needs(&self, py: Python<'_>, group_count: u32) -> (Vec<u32>, u64, bool) {
        let needs = py.detach(|| self.0.take_repair_needs(group_count));
        (needs.groups, needs.damaged, needs.has_many_tombstones)
    }

    fn take_missed_writes(&self) -> HashMap<u64, u64> {
        self.0.take_missed_writes()
    }

    fn take_denials(&self) -> Vec<DenialTuple> {
        let denials = self.0.take_denials().into_iter();
        denials.map(denial_tuple).collect()
    }

    fn set_trust(&self, sync: u8, lease_ms: u64) -> PyResult<()> {
        let sync = SyncState::try_from(sync).map_err(value_error)?;
        self.0.set_trust(sync, lease_ms);
        Ok(())
    }

    fn flash_mark(&self) -> Option<u64> {
        self.0.flash_mark()
    }

    fn raise_flash_mark(&self, py: Python<'_>, mark: u64, deadline_ms: u32) -> bool {
        py.detach(|| self.0.raise_flash_mark(mark, deadline_ms))
    }

    fn set_first_epoch(&self, epoch: u64) {
        self.0.set_first_epoch(epoch);
    }

    fn set_cluster_time(&self, unix_ms: u64) {
        self.0.set_cluster_time(unix_ms);
    }

    fn probe_peer(
        &self,
        py: Python<'_>,
        peer_address: String,
        peer_node: u64,
        ticket: &[u8],
        deadline_ms: u32,
    ) -> PyResult<u64> {
        let peer = peer_of(peer_address, peer_node, ticket)?;
        py.detach(|| self.0.probe_peer(&peer, deadline_ms))
            .map_err(PyConnectionError::new_err)
    }

    fn catch_up(
        &self,
        py: Python<'_>,
        peer_address: String,
        peer_node: u64,
        ticket: &[u8],
        deadline_ms: u32,
    ) -> PyResult<u64> {
        let peer = peer_of(peer_address, peer_node, ticket)?;
        py.detach(|| self.0.catch_up(&peer, deadline_ms))
            .map_err(node_error)
    }

    fn stats<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let stats = py.detach(|| self.0.stats());
        stats_dict(py, &stats)
    }

    fn flip_bit(&self, space: u32, block_id: &[u8], bit: u64) -> PyResult<bool> {
        let id = exactly("block id", block_id)?;
        self.0.flip_bit(space, &id, bit).map_err(node_error)
    }

    fn stop(&self, py: Python<'_>, deadline_ms: u32) {
        py.detach(|| self.0.stop(deadline_ms));
    }
}

fn rebuilt_tuple(done: Rebuilt) -> RebuiltTuple {
    (
        done.planned,
        done.chunks,
        done.bytes,
        done.bytes_read,
        done.failed,
        done.no_space,
    )
}

/// Converts either the durable spaces or the cache spaces among `spaces`. `data_chunks` maps each
/// erasure-coded space to its number of data shards.
pub(crate) fn surveyed_spaces(
    spaces: &Bound<'_, PyMapping>,
    data_chunks: &HashMap<u32, u8>,
    durable: bool,
) -> PyResult<HashMap<u32, SurveyedSpace>> {
    let mut surveyed = HashMap::new();
    for item in spaces.items()?.iter() {
        let (space, tuple): (u32, SpaceTuple) = item.extract()?;
        let (tenant, block_bytes, ttl_s, priority, owners, is_durable) = tuple;
        let known = SurveyedSpace {
            spec: SpaceSpec {
                tenant,
                space,
                block_bytes,
                ttl_s,
                priority,
            },
            owners,
            data: data_chunks.get(&space).copied().unwrap_or(0),
            write_quorum: 0,
        };
        surveyed.extend((is_durable == durable).then_some((space, known)));
    }
    Ok(surveyed)
}

/// Returns the cluster id and the node id that are stored in `head`, the first bytes of a disk.
#[pyfunction]
pub fn flash_owner<'py>(py: Python<'py>, head: &[u8]) -> Option<(Bound<'py, PyBytes>, u64)> {
    let (cluster, node) = holdfast_node::owner_of(head)?;
    Some((PyBytes::new(py, &cluster), node))
}

fn peer_of(address: String, node: u64, ticket: &[u8]) -> PyResult<Peer> {
    Ok(Peer {
        node,
        address,
        ticket: exactly("ticket", ticket)?,
    })
}
