//! The node's TLS credentials, which can be replaced while it serves.

use std::io;

use holdfast_transport::{Family, Stream, TlsClient, TlsServer};
use parking_lot::RwLock;

use crate::Node;

/// The node's TLS credentials. Replacing them does not affect open connections.
#[derive(Default)]
pub(crate) struct Tls {
    server: RwLock<Option<TlsServer>>,
    client: RwLock<TlsClient>,
}

impl Tls {
    /// Makes an accepted TCP stream require TLS, if the node has a certificate.
    pub(crate) fn accept(&self, stream: Stream) -> io::Result<Stream> {
        match &*self.server.read() {
            Some(server) if stream.family() == Family::Tcp => server.secure(stream),
            _ => Ok(stream),
        }
    }

    /// Starts TLS on a stream to the peer at `address`, if that address asks for it.
    pub(crate) fn connect(&self, stream: Stream, address: &str) -> io::Result<Stream> {
        self.client.read().secure(stream, address)
    }
}

impl Node {
    /// Refuses TCP connections without TLS from now on, and presents this certificate.
    pub fn set_certificate(&self, server: TlsServer) {
        *self.shared.tls.server.write() = Some(server);
    }

    /// Replaces the CAs that verify other data nodes.
    pub fn set_node_ca(&self, client: TlsClient) {
        *self.shared.tls.client.write() = client;
    }
}
