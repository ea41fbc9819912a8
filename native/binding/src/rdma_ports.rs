//! Lists this machine's RDMA ports, and resolves routes from them to remote ports.

use std::net::IpAddr;
use std::sync::Arc;

use holdfast_verbs::{Domain, Port, PortChoice, Ports, VerbsError};
use pyo3::exceptions::{PyOSError, PyValueError};
use pyo3::prelude::*;

/// (device, port, index of the gid, gid)
type PortTuple = (String, u8, u8, [u8; 16]);

/// Resolves next hops for one RDMA device with the GIL released, which pyverbs does not do.
#[pyclass(frozen, module = "holdfast_native")]
pub struct RdmaResolver(Arc<Domain>);

#[pymethods]
impl RdmaResolver {
    #[new]
    fn new(py: Python<'_>, device: &str) -> PyResult<Self> {
        py.detach(|| Domain::open(device)).map(Self).map_err(raised)
    }

    fn resolve(&self, py: Python<'_>, own: PortTuple, gid: [u8; 16], lid: u16) -> PyResult<()> {
        let port = port_of(own);
        py.detach(|| self.0.resolve(&port, gid, lid))
            .map_err(raised)
    }
}

/// Returns the RDMA ports to use for connections from the local `address`. Without an address,
/// returns all candidate ports.
#[pyfunction]
#[pyo3(signature = (choice = "", address = None))]
pub fn rdma_ports(
    py: Python<'_>,
    choice: &str,
    address: Option<IpAddr>,
) -> PyResult<Vec<PortTuple>> {
    let choice = port_choice(choice)?;
    let ports = py.detach(|| match address {
        Some(address) => Ports::default().choose(&choice, address, None),
        None => Ok(Ports::default().candidates(&choice)),
    });
    let ports = ports.map_err(raised)?;
    Ok(ports.into_iter().map(port_tuple).collect())
}

/// The subnets that a port is attached to, each as its address and the length of its prefix.
#[pyfunction]
pub fn rdma_subnets(py: Python<'_>, port: PortTuple) -> Vec<(IpAddr, u8)> {
    py.detach(|| Ports::default().subnets(&port_of(port)))
}

/// Returns the RDMA devices that `choice` names, or all local devices if it is empty.
#[pyfunction]
#[pyo3(signature = (choice = ""))]
pub fn rdma_devices(choice: &str) -> PyResult<Vec<String>> {
    Ok(match choice {
        "" => Ports::default().devices(),
        named => port_choice(named)?.devices(),
    })
}

pub(crate) fn port_choice(text: &str) -> PyResult<PortChoice> {
    text.parse().map_err(raised)
}

fn port_of((device, port, gid_index, gid): PortTuple) -> Port {
    Port {
        device,
        port,
        gid_index,
        gid,
    }
}

fn port_tuple(port: Port) -> PortTuple {
    (port.device, port.port, port.gid_index, port.gid)
}

fn raised(error: VerbsError) -> PyErr {
    match error {
        VerbsError::Choice(_) => PyValueError::new_err(error.to_string()),
        _ => PyOSError::new_err(error.to_string()),
    }
}
