//! The client, as Python sees it.

use std::net::IpAddr;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_client::{
    Client as NativeClient, ClientConfig, ClusterMap, Keys, NearSubnets, NodeEntry, OperationKind,
    Request, SpaceOwners, TransportChoice,
};
use holdfast_erasure::Scheme;
use holdfast_wire::KeyStatus;
use holdfast_wire::Stamp;
use pyo3::IntoPyObjectExt;
use pyo3::buffer::PyBuffer;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{IntoPyDict, PyDict, PyList, PyTuple};

use crate::errors::{exactly, raised, value_error};
use crate::keys::HeldKeys;
use crate::operation::{Operation, SIGNAL_PERIOD, operation_kind};
use crate::owners::release_left_behind;
use crate::segments::Segments;
use crate::tls::trusting;

/// A data node: (id, incarnation, TCP address, Unix socket path or '', boot id, whether it is up).
type NodeTuple = (u64, u64, String, String, String, bool);

/// The client of the data nodes. It routes batched calls by the cluster map, under deadlines.
#[pyclass(frozen, module = "holdfast_native")]
pub struct Client {
    native: NativeClient,
}

#[pymethods]
impl Client {
    #[new]
    #[pyo3(signature = (
        *,
        cluster,
        client,
        lanes = 2,
        spin_us = None,
        operations_max = 4096,
        bytes_in_flight_max = 4 << 30,
        rdma_window_bytes = 32 << 20,
        spare_chunks = 1,
        connect_timeout_ms = 1000,
        retry_backoff_ms_min = 50,
        retry_backoff_ms_max = 2000,
        boot_id = "",
        transport = "auto",
        rdma = false,
        near_subnets = None,
    ))]
    #[allow(clippy::too_many_arguments)]
    fn new(
        cluster: &[u8],
        client: &[u8],
        lanes: usize,
        spin_us: Option<u32>,
        operations_max: usize,
        bytes_in_flight_max: u64,
        rdma_window_bytes: u64,
        spare_chunks: usize,
        connect_timeout_ms: u32,
        retry_backoff_ms_min: u32,
        retry_backoff_ms_max: u32,
        boot_id: &str,
        transport: &str,
        rdma: bool,
        near_subnets: Option<Vec<Vec<(IpAddr, u8)>>>,
    ) -> PyResult<Self> {
        let transport = match transport {
            "auto" => TransportChoice::Auto,
            "tcp" => TransportChoice::Tcp,
            "shm" => TransportChoice::SharedMemory,
            "rdma" => TransportChoice::Rdma,
            other => {
                return Err(PyValueError::new_err(format!(
                    "transport is {other:?}; it must be 'auto', 'tcp', 'shm' or 'rdma'"
                )));
            }
        };
        let seed = getrandom::u64().map_err(value_error)?;
        let (cluster, client) = (exactly("cluster", cluster)?, exactly("client", client)?);
        let config = ClientConfig {
            connections_per_node: lanes,
            spin_us,
            operations_max,
            bytes_in_flight_max,
            rdma_window_bytes,
            spare_chunks,
            connect_timeout_ms,
            retry_backoff_ms_min,
            retry_backoff_ms_max,
            boot_id: boot_id.to_owned(),
            transport,
            rdma,
            near_subnets: NearSubnets(near_subnets.unwrap_or_default()),
            ..ClientConfig::new(cluster, client, seed)
        };
        let native = NativeClient::new(config).map_err(raised)?;
        Ok(Self { native })
    }

    fn set_tenant_ticket(&self, py: Python<'_>, ticket: &[u8]) -> PyResult<()> {
        py.detach(|| self.native.set_tenant_ticket(ticket))
            .map_err(raised)
    }

    fn set_node_ca(&self, py: Python<'_>, authorities: &[u8]) -> PyResult<()> {
        let tls = trusting(authorities)?;
        py.detach(|| self.native.set_node_ca(tls)).map_err(raised)
    }

    #[pyo3(signature = (*, tenant, space, block_bytes, copies, ticket, data=1, parity=0, write_quorum=0))]
    #[allow(clippy::too_many_arguments)]
    fn bind_space(
        &self,
        py: Python<'_>,
        tenant: u32,
        space: u32,
        block_bytes: u32,
        copies: u8,
        ticket: &[u8],
        data: u8,
        parity: u8,
        write_quorum: u8,
    ) -> PyResult<()> {
        let scheme = match parity {
            0 => None,
            _ => Some(Scheme::new(data, parity).map_err(value_error)?),
        };
        let owners = SpaceOwners {
            copies,
            scheme,
            write_quorum,
        };
        py.detach(|| {
            self.native
                .bind_space(tenant, space, block_bytes, owners, ticket)
        })
        .map_err(raised)
    }

    #[pyo3(signature = (*, epoch, group_count, width, owners, previous, nodes))]
    #[allow(clippy::too_many_arguments)]
    fn set_map(
        &self,
        py: Python<'_>,
        epoch: u64,
        group_count: u32,
        width: usize,
        owners: PyBuffer<i32>,
        previous: PyBuffer<i32>,
        nodes: Vec<NodeTuple>,
    ) -> PyResult<()> {
        let owners = owners.to_vec(py)?;
        let previous = previous.to_vec(py)?;
        let nodes = nodes
            .into_iter()
            .map(
                |(id, incarnation, tcp_address, unix_path, boot_id, up)| NodeEntry {
                    id,
                    incarnation,
                    tcp_address,
                    unix_path,
                    boot_id,
                    up,
                },
            )
            .collect();
        py.detach(|| {
            let map = ClusterMap::new(epoch, group_count, width, owners, previous, nodes)?;
            self.native.set_map(map)
        })
        .map_err(raised)
    }

    #[getter]
    fn epoch(&self, py: Python<'_>) -> PyResult<u64> {
        py.detach(|| self.native.epoch()).map_err(raised)
    }

    #[getter]
    fn stale(&self, py: Python<'_>) -> PyResult<bool> {
        py.detach(|| self.native.stale()).map_err(raised)
    }

    /// Starts a batched call. The meaning of `argument` depends on `kind`:
    /// - put: the position of the first block in its prefix;
    /// - lookup: the lookup mode;
    /// - pin: the duration in milliseconds, with the id of the pin's holder in the upper 32 bits;
    /// - retentions: 0 to list from `name` on, or 1 to release `name`.
    #[allow(clippy::too_many_arguments)]
    #[pyo3(signature = (kind, space, keys, segments, argument, deadline_ms, notify, name = None))]
    fn start(
        &self,
        py: Python<'_>,
        kind: u8,
        space: u32,
        keys: &Bound<'_, PyAny>,
        segments: Option<&Segments>,
        argument: u64,
        deadline_ms: u64,
        notify: bool,
        name: Option<&[u8]>,
    ) -> PyResult<Operation> {
        release_left_behind(py);
        let call = Call::new(kind, space, segments, argument, deadline_ms)?;
        let keys = HeldKeys::take(keys)?;
        keys.detached(py, |keys| {
            self.native.start_named(call.request(keys, notify), name)
        })
        .map(Operation::of)
        .map_err(raised)
    }

    /// Starts a call, waits until it completes, and returns its outcome.
    #[allow(clippy::too_many_arguments)]
    #[pyo3(signature = (kind, space, keys, segments, argument, deadline_ms, name = None))]
    fn run<'py>(
        &self,
        py: Python<'py>,
        kind: u8,
        space: u32,
        keys: &Bound<'py, PyAny>,
        segments: Option<&Segments>,
        argument: u64,
        deadline_ms: u64,
        name: Option<&[u8]>,
    ) -> PyResult<Bound<'py, PyTuple>> {
        release_left_behind(py);
        let call = Call::new(kind, space, segments, argument, deadline_ms)?;
        let keys = HeldKeys::take(keys)?;
        let operation = keys
            .detached(py, |keys| {
                let operation = self.native.start_named(call.request(keys, false), name)?;
                operation.wait(Instant::now() + SIGNAL_PERIOD)?;
                Ok(operation)
            })
            .map(Operation::of)
            .map_err(raised)?;
        operation.finish(py, deadline_ms)
    }

    /// Deletes durable blocks by id. With `stamps`, a block is kept if it was put again after its
    /// stamp was read. Without `stamps`, the blocks must be garbage that nobody uses any more.
    fn delete_blocks<'py>(
        &self,
        py: Python<'py>,
        space: u32,
        ids: &[u8],
        stamps: Option<&[u8]>,
        deadline_ms: u64,
    ) -> PyResult<Bound<'py, PyTuple>> {
        let call = Call::new(OperationKind::Delete as u8, space, None, 0, deadline_ms)?;
        let (ids, _) = ids.as_chunks();
        let decode = |stamps: &[u8]| -> Vec<Stamp> {
            let stamps = stamps.as_chunks().0.iter().copied();
            stamps.map(Stamp::from_bytes).collect()
        };
        let stamps = stamps.map(decode);
        let keys = (stamps.as_ref()).map_or(Keys::Garbage(ids), |stamps| Keys::Seen(ids, stamps));
        let operation = py.detach(|| self.native.start(call.request(keys, false)));
        Operation::of(operation.map_err(raised)?).finish(py, deadline_ms)
    }

    /// The fast path of a blocking get. Returns the number of keys if all are hits, or else the
    /// outcome. Returns `None` without doing anything if `HeldKeys::plain` rejects the keys or the
    /// call cannot start; the caller then uses `run`, which reports the error.
    fn get_plain<'py>(
        &self,
        py: Python<'py>,
        space: u32,
        keys: &Bound<'py, PyAny>,
        segments: &Segments,
        deadline_ms: u64,
    ) -> PyResult<Option<Bound<'py, PyAny>>> {
        release_left_behind(py);
        let Some(keys) = HeldKeys::plain(keys) else {
            return Ok(None);
        };
        let call = Call {
            kind: OperationKind::Get,
            space,
            segments: Some(Arc::clone(segments.native())),
            argument: 0,
            deadline_ms,
        };
        let waited = keys.detached(py, |keys| {
            let operation = self.native.start(call.request(keys, false)).ok()?;
            let waited = operation.wait(Instant::now() + SIGNAL_PERIOD);
            Some(waited.map(|_| operation))
        });
        let Some(operation) = waited else {
            return Ok(None);
        };
        let operation = operation.map_err(raised)?;
        if let Ok(result) = operation.result()
            && result.statuses.iter().all(|it| *it == KeyStatus::Hit)
        {
            return result.statuses.len().into_bound_py_any(py).map(Some);
        }
        let outcome = Operation::of(operation).finish(py, deadline_ms)?;
        Ok(Some(outcome.into_any()))
    }

    fn event_fd(&self) -> PyResult<RawFd> {
        self.native.event_fd().map_err(raised)
    }

    fn completed(&self, py: Python<'_>) -> PyResult<Vec<u64>> {
        release_left_behind(py);
        py.detach(|| self.native.completed()).map_err(raised)
    }

    fn stats<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let counters = py.detach(|| self.native.stats()).map_err(raised)?;
        counters.into_py_dict(py)
    }

    fn node_stats<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyList>> {
        let nodes = py.detach(|| self.native.node_stats()).map_err(raised)?;
        let list = PyList::empty(py);
        for node in nodes {
            let stats = PyDict::new(py);
            stats.set_item("node", node.node)?;
            stats.set_item("incarnation", node.incarnation)?;
            stats.set_item("tcp_address", node.tcp_address)?;
            stats.set_item("transport", node.transport)?;
            stats.set_item("state", node.state)?;
            stats.set_item("lanes", node.open_connections)?;
            stats.set_item("requests_in_flight", node.requests_in_flight)?;
            stats.set_item("bytes_in_flight", node.bytes_in_flight)?;
            stats.set_item("views", node.views)?;
            stats.set_item("bytes_received", node.bytes_received)?;
            stats.set_item("requests", node.requests)?;
            stats.set_item("keys", node.keys)?;
            stats.set_item("hits", node.hits)?;
            stats.set_item("connections", node.connections)?;
            stats.set_item("failures", node.failures)?;
            stats.set_item("timeouts", node.timeouts)?;
            stats.set_item("corrupt", node.corrupt)?;
            stats.set_item("last_error", node.last_error)?;
            list.append(stats)?;
        }
        Ok(list)
    }

    fn close(&self, py: Python<'_>, deadline_ms: u64) -> PyResult<()> {
        let deadline = Instant::now() + Duration::from_millis(deadline_ms.min(1 << 40));
        let closed = py.detach(|| self.native.close(deadline));
        release_left_behind(py);
        closed.map_err(raised)
    }
}

impl Client {
    pub fn native(&self) -> &NativeClient {
        &self.native
    }
}

/// The arguments of a batched call, apart from its keys.
struct Call {
    kind: OperationKind,
    space: u32,
    segments: Option<Arc<holdfast_client::Segments>>,
    argument: u64,
    deadline_ms: u64,
}

impl Call {
    fn new(
        kind: u8,
        space: u32,
        segments: Option<&Segments>,
        argument: u64,
        deadline_ms: u64,
    ) -> PyResult<Self> {
        let kind = operation_kind(kind)?;
        let moves_blocks = matches!(kind, OperationKind::Get | OperationKind::Put);
        if moves_blocks != segments.is_some() {
            return Err(PyValueError::new_err(format!(
                "a {kind:?} call {} segments",
                if moves_blocks { "needs" } else { "takes no" }
            )));
        }
        Ok(Self {
            kind,
            space,
            segments: segments.map(|segments| Arc::clone(segments.native())),
            argument,
            deadline_ms,
        })
    }

    fn request(self, keys: Keys<'_>, notify: bool) -> Request<'_> {
        let (first_position, argument) = match self.kind {
            OperationKind::Put => (self.argument as u32, 0),
            OperationKind::Pin | OperationKind::Exists | OperationKind::Retentions => {
                (0, self.argument as u32)
            }
            _ => (0, 0),
        };
        Request {
            kind: self.kind,
            space: self.space,
            keys,
            first_position,
            argument,
            holder: (self.argument >> 32) as u32,
            segments: self.segments,
            deadline_ms: self.deadline_ms,
            notify,
        }
    }
}
