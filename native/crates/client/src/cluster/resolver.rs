//! Resolves the host names in the cluster map.
//!
//! A DNS lookup can outlast any deadline, so lookups run on a few short-lived threads that hold no
//! lock. A new connection uses the addresses that are cached when it opens.

use std::collections::{HashMap, HashSet, VecDeque};
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use holdfast_sync::{Condvar, Mutex, MutexGuard};
use holdfast_transport::host_and_port;

use crate::NodeEntry;
use crate::runtime::signals::block_signals;

/// The maximum number of concurrent lookups. Each blocks a thread for as long as DNS hangs.
const THREADS_MAX: usize = 4;

/// A function that resolves a `host:port`. It may block.
type Lookup = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// A cache of the data nodes' resolved addresses. Like the client, it is unusable after a fork.
pub(crate) struct Resolver {
    lookup: Box<Lookup>,
    cache: Mutex<Cache>,
    /// Signalled when a lookup finishes or the resolver closes.
    looked_up: Condvar,
}

#[derive(Default)]
struct Cache {
    /// The known names, by `host:port`.
    names: HashMap<String, Name>,
    /// The names that wait for a lookup thread, oldest first.
    waiting: VecDeque<String>,
    threads: usize,
    closed: bool,
}

#[derive(Default)]
struct Name {
    /// The incarnation of the node that has this name in the newest map.
    incarnation: Option<u64>,
    /// The addresses from the last successful lookup, in the order in which they are tried.
    addresses: Vec<SocketAddr>,
    /// Index of the address that new connections use.
    current: usize,
    error: String,
    /// Whether a lookup of this name is queued or running.
    due: bool,
}

impl Name {
    fn address(&self) -> Option<SocketAddr> {
        self.addresses.get(self.current).copied()
    }

    /// Stores the result of a lookup. The current address stays in use if the result includes it.
    fn update(&mut self, mut addresses: Vec<SocketAddr>) {
        let kept = addresses.iter().position(|it| Some(*it) == self.address());
        addresses.rotate_left(kept.unwrap_or(0));
        (self.addresses, self.current) = (addresses, 0);
    }
}

pub(crate) fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    let mut addresses: Vec<SocketAddr> = host_and_port(name).to_socket_addrs()?.collect();
    // A hosts file may list an address twice.
    let mut seen = HashSet::new();
    addresses.retain(|address| seen.insert(*address));
    if addresses.is_empty() {
        return Err(io::Error::new(
            io::ErrorKind::NotFound,
            "the name has no address",
        ));
    }
    Ok(addresses)
}

impl Resolver {
    pub(crate) fn new(
        lookup: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            lookup: Box::new(lookup),
            cache: Mutex::default(),
            looked_up: Condvar::new(),
        })
    }

    /// Returns the socket address for a node's `host:port` from the cache, without a lookup.
    pub(crate) fn find(&self, address: &str) -> io::Result<SocketAddr> {
        if let Ok(literal) = host_and_port(address).parse() {
            return Ok(literal);
        }
        let cache = self.cache.lock();
        let name = cache.names.get(address);
        name.and_then(Name::address).ok_or_else(|| {
            let why = match name {
                Some(name) if !name.error.is_empty() => name.error.as_str(),
                _ => "the DNS lookup has not finished",
            };
            let text = format!("cannot resolve {address}: {why}");
            io::Error::new(io::ErrorKind::NotFound, text)
        })
    }

    /// Advances to a name's next address after a connection to `failed` could not be established.
    /// Returns whether an untried address remains. After the last one, it wraps to the first.
    pub(crate) fn skip(&self, address: &str, failed: SocketAddr) -> bool {
        let mut cache = self.cache.lock();
        let Some(name) = cache.names.get_mut(address) else {
            return false;
        };
        if name.address() == Some(failed) {
            name.current = (name.current + 1) % name.addresses.len();
        }
        name.addresses[..name.current].contains(&failed)
    }

    /// Resolves the host names of a new map, and waits for the results until `until` at most. A
    /// cached name is looked up again only if its node has restarted, because it may have moved.
    pub(crate) fn learn(self: &Arc<Self>, nodes: &[NodeEntry], until: Instant) {
        let named = |node: &&NodeEntry| node.up && is_name(&node.tcp_address);
        let nodes: Vec<&NodeEntry> = nodes.iter().filter(named).collect();
        if nodes.is_empty() {
            return;
        }
        let mut cache = self.cache.lock();
        cache.forget_most(&nodes);
        let mut awaited = Vec::new();
        for node in nodes {
            let name = cache.name(&node.tcp_address);
            let incarnation = Some(node.incarnation);
            if name.incarnation != incarnation {
                name.incarnation = incarnation;
                self.ask(&mut cache, &node.tcp_address);
                awaited.push(&node.tcp_address);
            }
        }
        let is_due = |cache: &Cache, name: &str| cache.names.get(name).is_some_and(|it| it.due);
        while !cache.closed && awaited.iter().any(|name| is_due(&cache, name)) {
            if self.looked_up.wait_until(&mut cache, until).timed_out() {
                return;
            }
        }
    }

    /// Starts a new lookup of a node's name without waiting for it. This is called after a failed
    /// connection, because the node's address may have changed.
    pub(crate) fn renew(self: &Arc<Self>, address: &str) {
        if is_name(address) {
            self.ask(&mut self.cache.lock(), address);
        }
    }

    /// Stops further lookups. A thread that is blocked in a lookup exits when the lookup returns.
    pub(crate) fn close(&self) {
        let mut cache = self.cache.lock();
        cache.closed = true;
        cache.waiting.clear();
        self.looked_up.notify_all();
    }

    fn ask(self: &Arc<Self>, cache: &mut Cache, address: &str) {
        if cache.closed {
            return;
        }
        let name = cache.name(address);
        if !std::mem::replace(&mut name.due, true) {
            cache.waiting.push_back(address.to_owned());
        }
        if cache.waiting.is_empty() || cache.threads == THREADS_MAX {
            return;
        }
        let names = Arc::clone(self);
        let started = thread::Builder::new()
            .name("holdfast-names".to_owned())
            .spawn(move || names.look_up());
        // If no thread could be spawned, the name stays queued and the next call tries again.
        cache.threads += usize::from(started.is_ok());
    }

    /// The body of a lookup thread, which resolves queued names until the queue is empty.
    fn look_up(&self) {
        block_signals();
        let mut cache = self.cache.lock();
        while let Some(address) = cache.waiting.pop_front() {
            let found = MutexGuard::unlocked(&mut cache, || (self.lookup)(&address));
            if let Some(name) = cache.names.get_mut(&address) {
                name.due = false;
                match found {
                    Ok(addresses) => name.update(addresses),
                    // Keep the old addresses, because the fault may be in DNS and not in the node.
                    Err(error) => name.error = error.to_string(),
                }
            }
            self.looked_up.notify_all();
        }
        cache.threads -= 1;
    }
}

impl Cache {
    fn name(&mut self, address: &str) -> &mut Name {
        self.names.entry(address.to_owned()).or_default()
    }

    /// Drops the names that none of `nodes` uses, if the cache has more than two names per node.
    fn forget_most(&mut self, nodes: &[&NodeEntry]) {
        if self.names.len() > 2 * nodes.len() {
            let kept: HashSet<&str> = nodes.iter().map(|it| it.tcp_address.as_str()).collect();
            self.names.retain(|name, _| kept.contains(name.as_str()));
        }
    }
}

fn is_name(address: &str) -> bool {
    host_and_port(address).parse::<SocketAddr>().is_err()
}

#[cfg(test)]
mod tests;
