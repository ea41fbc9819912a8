//! TLS 1.3 for TCP streams. Servers have certificates; callers authenticate with tickets.

mod buffer;
mod session;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::CipherSuite::TLS13_AES_128_GCM_SHA256;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, UnbufferedClientConnection, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::UnbufferedServerConnection;
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedCipherSuite};

use crate::Stream;
use session::Connection;
pub(crate) use session::{READ_AHEAD_BYTES_MAX, Session};

/// Precedes the `host:port` of a data node that accepts only TLS.
const SCHEME: &str = "tls://";

/// The `host:port` of a data node's address in the cluster map.
#[must_use]
pub fn host_and_port(address: &str) -> &str {
    address.strip_prefix(SCHEME).unwrap_or(address)
}

/// The certificate and key with which a data node accepts connections.
#[derive(Debug, Clone)]
pub struct TlsServer {
    config: Arc<ServerConfig>,
    chain: Vec<CertificateDer<'static>>,
}

impl TlsServer {
    /// Takes a PEM certificate chain and its PEM private key.
    ///
    /// # Errors
    /// One of them is malformed or unsupported, or they do not match.
    pub fn new(chain: &[u8], key: &[u8]) -> io::Result<Self> {
        let chain = CertificateDer::pem_slice_iter(chain);
        let chain: Vec<_> = chain.collect::<Result<_, _>>().map_err(invalid)?;
        // The parser's own error could quote a line of the key.
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| invalid("the key is not PEM"))?;
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .and_then(|it| {
                it.with_no_client_auth()
                    .with_single_cert(chain.clone(), key)
            })
            .map_err(invalid)?;
        config.send_tls13_tickets = 0;
        let config = Arc::new(config);
        Ok(Self { config, chain })
    }

    /// Makes an accepted stream require TLS.
    ///
    /// # Errors
    /// The TLS library refuses the configuration.
    pub fn secure(&self, stream: Stream) -> io::Result<Stream> {
        let connection = UnbufferedServerConnection::new(Arc::clone(&self.config));
        let connection = Connection::Server(connection.map_err(invalid)?);
        Ok(stream.with_session(Session::new(connection)))
    }
}

/// The CAs that a caller trusts to sign the certificates of data nodes. The default trusts none.
#[derive(Debug, Clone, Default)]
pub struct TlsClient {
    trusted: Option<(Arc<ClientConfig>, Arc<WebPkiServerVerifier>)>,
}

impl TlsClient {
    /// Takes PEM certificates, and skips those that cannot be parsed.
    ///
    /// # Errors
    /// None of them can be used.
    pub fn new(authorities: &[u8]) -> io::Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(authorities).flatten());
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider())
            .build()
            .map_err(|_| invalid("the CA file holds no usable certificate"))?;
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(invalid)?
            .with_webpki_verifier(Arc::clone(&verifier))
            .with_no_client_auth();
        config.resumption = Resumption::disabled();
        let trusted = Some((Arc::new(config), verifier));
        Ok(Self { trusted })
    }

    /// Starts TLS on a stream to the data node that has `address` in the cluster map, if that
    /// address asks for it. The stream may still be connecting, and may lead to one of the node's
    /// rails.
    ///
    /// # Errors
    /// The node requires TLS and no CA is trusted, or its host is not a valid name.
    pub fn secure(&self, stream: Stream, address: &str) -> io::Result<Stream> {
        if !address.starts_with(SCHEME) {
            return Ok(stream);
        }
        let config = Arc::clone(&self.require_trusted()?.0);
        let connection = UnbufferedClientConnection::new(config, server_name(address)?);
        let connection = Connection::Client(connection.map_err(invalid)?);
        Ok(stream.with_session(Session::new(connection)))
    }

    /// Checks that a handshake with `server` at `address` would accept its certificate now.
    ///
    /// # Errors
    /// The reason for which the handshake would fail.
    pub fn verify(&self, server: &TlsServer, address: &str) -> io::Result<()> {
        let (own, issuers) = (server.chain.split_first()).ok_or_else(|| invalid("it is empty"))?;
        let now = UnixTime::since_unix_epoch(SystemTime::UNIX_EPOCH.elapsed().map_err(invalid)?);
        let verifier = &self.require_trusted()?.1;
        let verified = verifier.verify_server_cert(own, issuers, &server_name(address)?, &[], now);
        verified.map(drop).map_err(invalid)
    }

    fn require_trusted(&self) -> io::Result<&(Arc<ClientConfig>, Arc<WebPkiServerVerifier>)> {
        self.trusted.as_ref().ok_or_else(|| {
            invalid(
                "the node requires TLS, but no CA is known to verify it: set nodes.ca_file on the \
                 metadata nodes, and members_ca_file or tls.ca_file on the data nodes",
            )
        })
    }
}

fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let address = host_and_port(address);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    ServerName::try_from(host.trim_matches(['[', ']']).to_owned())
        .map_err(|_| invalid(format!("no certificate can name the host {host:?}")))
}

#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange; see decision 29"
)]
fn provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    // Put AES-128 first, because the client's order picks the suite. It has 10 rounds instead of
    // AES-256's 14, and is as strong as the key exchange.
    let is_preferred = |suite: &SupportedCipherSuite| suite.suite() == TLS13_AES_128_GCM_SHA256;
    provider.cipher_suites.sort_by_key(|it| !is_preferred(it));
    Arc::new(provider)
}

#[expect(clippy::needless_pass_by_value, reason = "used as a function value")]
fn invalid(reason: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, reason.to_string())
}
