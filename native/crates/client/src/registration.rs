//! Memory is registered with RDMA devices ahead of its calls, and by the first call that goes through
//! a device which nobody foresaw.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_wire::TransportKind;

use crate::state::State;
use crate::{Client, ClientError, Region, RemoteCommand};

/// How long memory goes without a device that would not register it.
const RETRY_AFTER: Duration = Duration::from_secs(30);

impl State {
    /// Sees to it that each region is registered with its device.
    pub(crate) fn register(&mut self, regions: Vec<(u64, Arc<Region>)>) {
        for (domain, region) in regions {
            let known = (domain, region.number());
            // Held, so that its memory stays what it is until the device has taken note of it.
            if self.registering.contains_key(&known) || !region.hold() {
                continue;
            }
            self.command(RemoteCommand::Register {
                domain,
                region: region.number(),
                address: region.address(),
                nbytes: region.nbytes(),
                readonly: region.readonly(),
            });
            self.registering.insert(known, region);
        }
    }

    /// Says why payload does not move by RDMA, at all nodes to which it could.
    fn note_refusal(&mut self, why: &str) {
        for peer in self.peers.values_mut() {
            if peer.transport(&self.config) == Some(TransportKind::Tcp) {
                peer.last_error = why.to_owned();
            }
        }
    }
}

impl Client {
    /// This machine's addresses on its routes to nodes that share no memory with it.
    ///
    /// # Errors
    /// Closed, or forked.
    pub fn local_addresses(&self) -> Result<BTreeSet<IpAddr>, ClientError> {
        let state = self.lock()?;
        let mut nodes = Vec::new();
        for peer in state.peers.values() {
            if peer.transport(&state.config) == Some(TransportKind::Tcp) {
                nodes.extend(state.names.find(&peer.entry.tcp_address));
                nodes.extend(&peer.rails);
            }
        }
        drop(state);
        Ok(nodes.into_iter().filter_map(source_of_route).collect())
    }

    /// Has memory registered with a device, and the pools if blocks are striped, unless that was done
    /// or tried. True while it is under way; [`Client::remote_registered`] ends it.
    ///
    /// # Errors
    /// Closed, or forked.
    pub fn remote_register(&self, domain: u64, region: &Arc<Region>) -> Result<bool, ClientError> {
        let mut state = self.lock()?;
        let mut regions = vec![Arc::clone(region)];
        if state.spaces.values().any(|space| space.scheme.is_some()) {
            regions.extend(state.pools.regions());
        }
        regions.retain(|it| {
            it.nbytes() > 0 && it.remote_key(domain).is_none() && !it.is_refused(domain)
        });
        state.register(regions.iter().map(|it| (domain, Arc::clone(it))).collect());
        Ok(regions
            .iter()
            .any(|it| state.registering.contains_key(&(domain, it.number()))))
    }

    /// Memory was registered: `key` opens it to nodes until `handle` is dropped. Without a key it
    /// could not be, and its payload goes over streams for a while.
    ///
    /// # Errors
    /// Forked.
    pub fn remote_registered(
        &self,
        domain: u64,
        region: u64,
        key: Result<(u32, Box<dyn Send>), String>,
    ) -> Result<(), ClientError> {
        let mut state = self.lock_even_closed()?;
        let Some(registered) = state.registering.remove(&(domain, region)) else {
            return Ok(());
        };
        let lanes: Vec<u64> = state
            .lanes
            .iter()
            .filter(|(_, lane)| lane.remote_domain() == Some(domain))
            .map(|(number, _)| *number)
            .collect();
        match key {
            Ok((key, handle)) => registered.set_remote_key(domain, key, handle),
            Err(why) => {
                registered.set_refused(domain, Instant::now() + RETRY_AFTER);
                state.counters.remote_failures += 1;
                state.note_refusal(&why);
            }
        }
        state.dirty.extend(lanes);
        state.settle();
        self.nudge(&state);
        drop(state);
        registered.release();
        Ok(())
    }
}

/// Connecting a datagram socket sends nothing, and has the kernel choose the route.
fn source_of_route(node: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match node {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(node).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
