//! The node's TLS credentials, which can be replaced while it serves.

use std::io;

use holdfast_transport::{Family, Stream, TlsClient, TlsServer};
use parking_lot::RwLock;

/// The node's TLS credentials. Replacing them does not affect open connections.
#[derive(Default)]
pub(crate) struct Tls {
    pub(crate) server: RwLock<Option<TlsServer>>,
    pub(crate) client: RwLock<TlsClient>,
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
