//! Registers memory with RDMA devices, before or in parallel with the calls that use it. No call
//! waits for a registration (docs/decisions/0023).

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_wire::TransportKind;

use super::{RdmaState, Registering, Waiting};
use crate::{Client, ClientError, Deregister, RdmaCommand, Region, Route};

/// The delay before registration is retried with a device that has refused a region.
const RETRY_AFTER: Duration = Duration::from_secs(30);

impl RdmaState {
    /// Queues a region for registration with a device if needed. Returns whether that is pending.
    pub(crate) fn register(&mut self, domain: u64, region: &Arc<Region>) -> bool {
        if !region.is_new_to(domain) || region.is_over() {
            return false;
        }
        let entry = [(region.number(), Arc::downgrade(region))];
        match self.registering.get_mut(&domain) {
            Some(registering) => registering.waiting.extend(entry),
            None => self.register_next(domain, entry.into()),
        }
        self.registering.contains_key(&domain)
    }

    fn register_next(&mut self, domain: u64, mut waiting: Waiting) {
        let next = std::iter::from_fn(|| waiting.pop_first())
            .filter_map(|(_, region)| region.upgrade())
            .find(|it| !self.is_closed && it.is_new_to(domain) && it.begin_pinning());
        let Some(under_way) = next else {
            return;
        };
        self.command(RdmaCommand::Register {
            domain,
            address: under_way.address(),
            nbytes: under_way.nbytes(),
            readonly: under_way.readonly(),
            on_device: under_way.is_on_device(),
        });
        self.registering
            .insert(domain, Registering { under_way, waiting });
    }
}

impl Client {
    /// Returns the network routes that carry payload to the nodes that are reached over TCP.
    pub fn routes(&self) -> Result<BTreeSet<Route>, ClientError> {
        let state = self.lock()?;
        let mut nodes = Vec::new();
        for peer in state.pool.peers() {
            if peer.transport(state.pool.config()) == Some(TransportKind::Tcp) {
                let main = state.pool.resolver().find(&peer.entry.tcp_address);
                let addresses = main.into_iter().chain(peer.rails.iter().copied());
                nodes.extend(addresses.filter(|it| !peer.standby.contains(it)));
            }
        }
        drop(state);
        Ok(nodes.into_iter().filter_map(route_to).collect())
    }

    /// Starts to register a region with a device, and the buffer pools too if a space is striped.
    /// Returns whether any registration is pending; [`Client::rdma_registered`] completes it.
    pub fn rdma_register(&self, domain: u64, region: &Arc<Region>) -> Result<bool, ClientError> {
        let mut state = self.lock()?;
        let mut regions = vec![Arc::clone(region)];
        if state.cluster.has_striped_space() {
            regions.extend(state.rdma.buffers.regions());
        }
        regions.retain(|it| state.rdma.register(domain, it));
        Ok(!regions.is_empty())
    }

    /// Reports the result of a [`RdmaCommand::Register`]: the remote key, or an error. After an
    /// error, the region's payload uses the TCP stream for a while.
    pub fn rdma_registered(
        &self,
        domain: u64,
        key: Result<(u32, Deregister), String>,
    ) -> Result<(), ClientError> {
        let mut state = self.lock_even_closed()?;
        let Some(Registering { under_way, waiting }) = state.rdma.registering.remove(&domain)
        else {
            return Ok(());
        };
        match key {
            Ok((key, deregister)) => under_way.set_remote_key(domain, key, deregister),
            Err(why) => {
                under_way.set_refused(domain, Instant::now() + RETRY_AFTER);
                state.rdma.counters.failures += 1;
                state.pool.record_rdma_error(&why);
            }
        }
        under_way.end_pinning();
        state.rdma.register_next(domain, waiting);
        // Wake the device thread: if the client is closed, it may now be able to exit.
        state.rdma.event.set();
        Ok(())
    }
}

/// Asks the kernel for the route to a node by connecting a UDP socket, which sends no packet.
fn route_to(node: SocketAddr) -> Option<Route> {
    let any: IpAddr = match node {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(node).ok()?;
    Some(Route {
        local: socket.local_addr().ok()?.ip(),
        remote: node.ip(),
        is_standby: false,
    })
}
