//! Opens connections and completes their handshakes.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Instant;

use holdfast_transport::Stream;
use holdfast_wire::{FEATURE_RAILS, FEATURE_RDMA, TransportKind, Welcome};

use super::{ConnectionPool, PoolTimer};
use crate::TransportChoice;
use crate::cluster::peer::Health;
use crate::connection::{Connection, ConnectionFailure, ConnectionIdentity};
use crate::rdma::RdmaState;

const RDMA_NOT_OFFERED: &str = "the node does not offer RDMA; check its log and its setting \
    rdma.enabled (`holdfast up` needs --rdma-device)";

impl ConnectionPool {
    /// Starts to connect to a node. Returns `None` if that fails at once.
    pub(crate) fn open(&mut self, node: u64, place: usize, now: Instant) -> Option<u64> {
        let tenant = self.tenant.clone()?;
        let number = self.counters.opened + 1;
        let connected = self.connect(node, place).and_then(|(stream, address)| {
            self.poller.add(stream.as_raw_fd(), number)?;
            Ok((stream, address))
        });
        let (stream, address) = match connected {
            Ok(connected) => connected,
            Err(error) => {
                // If other connections to the node work, the cause is a limit on this host.
                if self.usable(node) && self.connections_to(node).any(|(_, it)| it.ready()) {
                    self.pause_opening(node, now);
                } else {
                    self.fail_peer(node, &ConnectionFailure::Io(error), now);
                }
                return None;
            }
        };
        let transport = address.map_or(TransportKind::SharedMemory, |_| TransportKind::Tcp);
        let identity = ConnectionIdentity {
            cluster: self.config.cluster,
            client: self.config.client,
            node,
            transport,
            rdma_only: self.config.transport == TransportChoice::Rdma,
            features: match transport {
                TransportKind::Tcp if self.config.rdma => FEATURE_RAILS | FEATURE_RDMA,
                TransportKind::Tcp => FEATURE_RAILS,
                TransportKind::SharedMemory => 0,
            },
        };
        let mut connection = Connection::new(stream, &identity, place, &tenant, now);
        connection.address = address;
        self.connections.insert(number, Box::new(connection));
        self.counters.opened = number;
        self.handshaking += 1;
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.connections[place] = Some(number);
            peer.counters.connections += 1;
        }
        let by = now + self.connect_timeout();
        self.timers.push(by, PoolTimer::Handshake(number));
        self.dirty.push(number);
        Some(number)
    }

    /// Returns a connecting stream with its TCP address, or with `None` for shared memory.
    fn connect(&mut self, node: u64, place: usize) -> io::Result<(Stream, Option<SocketAddr>)> {
        let unknown = || io::Error::other("the node is not in the cluster map");
        let peer = self.peers.get_mut(&node).ok_or_else(unknown)?;
        let transport = peer.transport(&self.config).ok_or_else(|| {
            io::Error::other("transport 'shm' needs a node on this host; use 'auto' or 'tcp'")
        })?;
        if transport == TransportKind::SharedMemory {
            let path = Path::new(&peer.entry.unix_path);
            match Stream::connect_unix(path) {
                Ok(stream) => return Ok((stream, None)),
                Err(error) if self.config.transport != TransportChoice::Auto => return Err(error),
                Err(error) => {
                    peer.use_tcp = true;
                    peer.last_error = format!(
                        "cannot use shared memory at {}: {error}; using TCP",
                        path.display()
                    );
                }
            }
        }
        let secure = |stream| self.tls.secure(stream, &peer.entry.tcp_address);
        if let Some(rail) = peer.rail(place) {
            return Ok((secure(Stream::connect_tcp(rail)?)?, Some(rail)));
        }
        loop {
            let address = self.resolver.find(&peer.entry.tcp_address)?;
            match Stream::connect_tcp(address) {
                Err(_) if self.resolver.skip(&peer.entry.tcp_address, address) => {}
                connected => return Ok((secure(connected?)?, Some(address))),
            }
        }
    }

    /// Handles a completed handshake. Returns whether the node has restarted since the map was
    /// made.
    pub(crate) fn on_handshake(
        &mut self,
        number: u64,
        welcome: &Welcome,
        rdma: &mut RdmaState,
    ) -> bool {
        self.handshaking -= 1;
        let needs_rdma = self.config.transport == TransportChoice::Rdma;
        if needs_rdma && welcome.features & FEATURE_RDMA == 0 {
            // Return before `peer.recover`, so that the node's backoff keeps growing.
            rdma.report_failure(RDMA_NOT_OFFERED);
            let failure = ConnectionFailure::Rdma(RDMA_NOT_OFFERED.to_owned());
            self.broken.push((number, failure));
            return false;
        }
        let has_restarted = self.peers.get_mut(&welcome.node).is_some_and(|peer| {
            peer.recover(welcome.incarnation);
            let main = self.resolver.find(&peer.entry.tcp_address).ok();
            peer.set_rails(&welcome.rails, main, &self.config.near_subnets);
            welcome.incarnation != peer.entry.incarnation
        });
        let standby = self
            .peers
            .get(&welcome.node)
            .map_or(&[][..], |it| &it.standby);
        if let Some(connection) = self.connections.get_mut(&number) {
            connection.is_standby = connection.address.is_some_and(|it| standby.contains(&it));
            rdma.open_pair(number, connection);
        }
        if needs_rdma || !standby.is_empty() {
            // Open the other rails now, because this one may be a farther fallback or lack RDMA.
            self.open_rails(welcome.node, Instant::now());
        }
        has_restarted
    }

    pub(crate) fn has_handshakes(&self) -> bool {
        self.handshaking > 0
    }

    pub(crate) fn is_handshaking(&self, number: u64) -> bool {
        self.connections.get(&number).is_some_and(|it| !it.ready())
    }

    /// Fails a connection unless it has completed its handshake.
    pub(crate) fn expire_handshake(&mut self, number: u64) {
        if self.is_handshaking(number) {
            let failure = ConnectionFailure::Handshake(self.config.connect_timeout_ms);
            self.broken.push((number, failure));
        }
    }

    /// Tries a failed node once. It gets requests again when it completes the handshake.
    pub(crate) fn reconnect(&mut self, node: u64, now: Instant, rdma: &mut RdmaState) {
        let Some(peer) = self.peers.get_mut(&node) else {
            return;
        };
        let is_due = matches!(peer.health, Health::Bad { retry_at } if retry_at <= now);
        if !is_due || !peer.entry.up || self.is_closed {
            return;
        }
        peer.health = Health::Trying;
        let place = peer.place_to_try();
        if let Some(number) = peer.connections[place] {
            let failure = ConnectionFailure::Replaced;
            for request in self.remove(number, &failure, rdma) {
                let interrupted = failure.interrupt(node, request, false);
                self.interrupted.push_back(interrupted);
            }
        }
        self.open(node, place, now);
    }
}
