//! Certificates for the block protocol.

use std::io;

use holdfast_transport::{TlsClient, TlsServer};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

/// A data node's certificate and key, which its callers would accept.
#[pyclass(module = "holdfast_native", frozen)]
pub struct NodeCertificate(pub(crate) TlsServer);

#[pymethods]
impl NodeCertificate {
    #[new]
    fn new(chain: &[u8], key: &[u8], authorities: &[u8], address: &str) -> PyResult<Self> {
        let server = TlsServer::new(chain, key).map_err(value_error)?;
        let verified = trusting(authorities)?.verify(&server, address);
        verified.map(|()| Self(server)).map_err(value_error)
    }
}

pub(crate) fn trusting(authorities: &[u8]) -> PyResult<TlsClient> {
    TlsClient::new(authorities).map_err(value_error)
}

#[expect(clippy::needless_pass_by_value, reason = "used as a function value")]
fn value_error(error: io::Error) -> PyErr {
    PyValueError::new_err(error.to_string())
}
