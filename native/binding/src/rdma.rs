//! The interface between a client and the Python thread that drives its RDMA devices.

use std::os::fd::RawFd;

use holdfast_client::{RdmaCommand, Route};
use holdfast_wire::Endpoint;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyBytes, PyList, PyTuple};

use crate::client::Client;
use crate::errors::raised;
use crate::owners::release_left_behind;
use crate::rdma_memory::RdmaRegistration;
use crate::region::Region;

/// The fields of [`Endpoint`], in order.
type EndpointTuple = (u32, u32, [u8; 16], u16, u8, u8, u32, u32, u8, u8, u8);

/// The fields of [`Route`], in order.
type RouteTuple = (String, String, bool);

/// Passes a client's commands to its RDMA thread, and reports their results back.
#[pyclass(frozen, module = "holdfast_native")]
pub struct RdmaLink {
    client: Py<Client>,
}

#[pymethods]
impl RdmaLink {
    #[new]
    fn new(client: Py<Client>) -> Self {
        Self { client }
    }

    fn event_fd(&self) -> PyResult<RawFd> {
        self.client.get().native().rdma_event_fd().map_err(raised)
    }

    fn exchange<'py>(
        &self,
        py: Python<'py>,
        wakes: Vec<usize>,
        messages: Vec<(u64, PyBackedBytes)>,
    ) -> PyResult<Bound<'py, PyList>> {
        let client = self.client.get().native();
        let commands = py.detach(|| {
            for ends in wakes {
                client.rdma_woken(ends)?;
            }
            for (pair, message) in &messages {
                client.rdma_message(*pair, message)?;
            }
            client.rdma_commands()
        });
        let list = PyList::empty(py);
        for command in commands.map_err(raised)? {
            list.append(as_tuple(py, command)?)?;
        }
        Ok(list)
    }

    fn release_dropped(&self, py: Python<'_>) {
        release_left_behind(py);
    }

    fn closing(&self, py: Python<'_>) -> PyResult<Vec<u64>> {
        let client = self.client.get().native();
        py.detach(|| client.rdma_closing()).map_err(raised)
    }

    #[getter]
    fn over(&self, py: Python<'_>) -> PyResult<bool> {
        let client = self.client.get().native();
        py.detach(|| client.rdma_finished()).map_err(raised)
    }

    fn opened(&self, py: Python<'_>, pair: u64, domain: u64, own: EndpointTuple) -> PyResult<()> {
        let own = Endpoint {
            queue_pair: own.0,
            first_packet: own.1,
            gid: own.2,
            lid: own.3,
            mtu: own.4,
            reads_max: own.5,
            messages: own.6,
            message_bytes: own.7,
            ack_timeout: own.8,
            traffic_class: own.9,
            service_level: own.10,
        };
        let client = self.client.get().native();
        py.detach(|| client.rdma_opened(pair, domain, &own))
            .map_err(raised)
    }

    fn connected(&self, py: Python<'_>, pair: u64) -> PyResult<()> {
        let client = self.client.get().native();
        py.detach(|| client.rdma_connected(pair)).map_err(raised)
    }

    fn routes(&self, py: Python<'_>) -> PyResult<Vec<RouteTuple>> {
        let client = self.client.get().native();
        let routes = py.detach(|| client.routes()).map_err(raised)?;
        Ok(routes.into_iter().map(route_tuple).collect())
    }

    fn register(&self, py: Python<'_>, domain: u64, region: &Region) -> PyResult<bool> {
        let (client, region) = (self.client.get().native(), region.native());
        py.detach(|| client.rdma_register(domain, region))
            .map_err(raised)
    }

    fn registered(
        &self,
        py: Python<'_>,
        domain: u64,
        registration: Py<RdmaRegistration>,
    ) -> PyResult<()> {
        let client = self.client.get().native();
        let key = registration.get().rkey();
        let deregister = RdmaRegistration::into_deregister(registration);
        py.detach(|| client.rdma_registered(domain, Ok((key, deregister))))
            .map_err(raised)
    }

    fn not_registered(&self, py: Python<'_>, domain: u64, why: String) -> PyResult<()> {
        let client = self.client.get().native();
        py.detach(|| client.rdma_registered(domain, Err(why)))
            .map_err(raised)
    }

    fn failed(&self, py: Python<'_>, pair: u64, why: &str) -> PyResult<()> {
        let client = self.client.get().native();
        py.detach(|| client.rdma_failed(pair, why)).map_err(raised)
    }

    fn closed(&self, py: Python<'_>, pair: u64) -> PyResult<()> {
        let client = self.client.get().native();
        py.detach(|| client.rdma_closed(pair)).map_err(raised)
    }
}

fn route_tuple(route: Route) -> RouteTuple {
    let [local, remote] = [route.local, route.remote].map(|it| it.to_canonical().to_string());
    (local, remote, route.is_standby)
}

fn as_tuple<'py>(py: Python<'py>, command: RdmaCommand) -> PyResult<Bound<'py, PyTuple>> {
    match command {
        RdmaCommand::Open { pair, route } => ("open", pair, route_tuple(route)).into_pyobject(py),
        RdmaCommand::Connect { pair, peer } => {
            let gid = PyBytes::new(py, &peer.gid);
            let peer = (
                peer.queue_pair,
                peer.first_packet,
                gid,
                peer.lid,
                peer.mtu,
                peer.reads_max,
                peer.messages,
                peer.message_bytes,
                peer.ack_timeout,
                peer.traffic_class,
                peer.service_level,
            );
            ("connect", pair, peer).into_pyobject(py)
        }
        RdmaCommand::Register {
            domain,
            address,
            nbytes,
            readonly,
            on_device,
        } => ("register", domain, address, nbytes, readonly, on_device).into_pyobject(py),
        RdmaCommand::Send { pair, message } => {
            ("send", pair, PyBytes::new(py, &message)).into_pyobject(py)
        }
        RdmaCommand::Close { pair } => ("close", pair).into_pyobject(py),
        RdmaCommand::Warn { why } => ("warn", why).into_pyobject(py),
    }
}
