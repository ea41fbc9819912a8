//! Certificates for the block protocol.

use holdfast_transport::{TlsClient, TlsServer};
use pyo3::prelude::*;

use crate::errors::value_error;

/// A data node's certificate and key, verified against the CAs and the node's address.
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
