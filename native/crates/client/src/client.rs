use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_erasure::Scheme;
use holdfast_quorum::Rules;
use holdfast_transport::TlsClient;
use holdfast_wire::limits::{DEADLINE_MS_MAX, KEYS_PER_REQUEST_MAX};
use holdfast_wire::{SpaceKey, TICKET_BYTES};

use crate::ops::durable::call::DurableCall;
use crate::ops::durable::digests;
use crate::ops::handle::Operation;
use crate::ops::kind::OperationKind;
use crate::ops::operation::Call;
use crate::runtime::driver::Shared;
use crate::runtime::state::State;
use crate::runtime::workers::Workers;
use crate::stripe::buffers::Buffers;
use crate::stripe::stripe_bytes;
use crate::{ClientConfig, ClientError, ClusterMap, Keys, Segments, SegmentsError, SpaceOwners};

/// The maximum number of keys in one call.
pub const KEYS_PER_CALL_MAX: usize = 16 * KEYS_PER_REQUEST_MAX as usize;

/// The client of the data nodes. It routes batched calls by the cluster map, under deadlines.
///
/// A thread that waits for an operation drives the I/O, and one background thread drives the rest.
/// Worker threads share the bytes of large calls with them.
/// A client can be shared between threads. In a forked child, every method fails with
/// [`ClientError::Forked`]. After [`Client::close`], methods that start work or change settings
/// fail with [`ClientError::Closed`].
pub struct Client {
    shared: Arc<Shared>,
}

/// The erasure code of a striped space, and its block size in bytes.
type Cut = (Scheme, usize);

/// A batched call on keys of one space.
pub struct Request<'a> {
    /// The operation to perform on each key.
    pub kind: OperationKind,
    /// The space, which must have been opened with [`Client::bind_space`].
    pub space: u32,
    /// The keys. If the space's ticket requires write keys, a put must pass those instead.
    pub keys: Keys<'a>,
    /// For a get or put, the memory of the blocks, with one block per key.
    pub segments: Option<Arc<Segments>>,
    /// For a put, the position of the first block in its prefix. Later blocks count up from it.
    pub first_position: u32,
    /// For a pin, its duration in ms (0 unpins). For an exists call, 0 or an `EXISTS_` constant.
    pub argument: u32,
    /// For a pin, the KV lease that retains or releases the blocks, or 0 for a plain pin.
    pub holder: u32,
    /// The time limit of the whole call, in milliseconds.
    pub deadline_ms: u64,
    /// Whether the call's completion is signalled through [`Client::event_fd`].
    pub notify: bool,
}

impl Client {
    /// Creates a client that has no connections yet.
    ///
    /// # Errors
    /// A setting is out of its range, or the kernel cannot create a file descriptor.
    pub fn new(config: ClientConfig) -> Result<Self, ClientError> {
        config.validate()?;
        let shared = Arc::new(Shared::new(config)?);
        Ok(Self { shared })
    }

    /// Sets or renews the tenant's ticket, which authenticates connections.
    ///
    /// # Errors
    /// The ticket has the wrong length, the client is closed, or the process was forked.
    pub fn set_tenant_ticket(&self, ticket: &[u8]) -> Result<(), ClientError> {
        let ticket = ticket_of(ticket)?;
        self.lock()?.pool.set_tenant_ticket(ticket);
        Ok(())
    }

    /// Replaces the CAs with which new connections verify data nodes that require TLS.
    ///
    /// # Errors
    /// The client is closed, or the process was forked.
    pub fn set_node_ca(&self, tls: TlsClient) -> Result<(), ClientError> {
        self.lock()?.pool.set_node_ca(tls);
        Ok(())
    }

    /// Makes a space usable on all present and later connections, or renews its ticket.
    ///
    /// # Errors
    /// The ticket has the wrong length, the client is closed, or the process was forked.
    pub fn bind_space(
        &self,
        tenant: u32,
        space: u32,
        block_bytes: u32,
        owners: SpaceOwners,
        ticket: &[u8],
    ) -> Result<(), ClientError> {
        let ticket = ticket_of(ticket)?;
        let cluster = &mut self.lock()?.cluster;
        cluster.bind_space((tenant, space), block_bytes as usize, owners, ticket);
        Ok(())
    }

    /// Installs a cluster map, unless it is older than the current one. Passing the current map
    /// again confirms that it is up to date. New host names are resolved first, for at most the
    /// connect timeout, and other calls proceed meanwhile.
    pub fn set_map(&self, map: ClusterMap) -> Result<(), ClientError> {
        let state = self.lock()?;
        if state.cluster.epoch() > map.epoch {
            return Ok(());
        }
        let resolver = Arc::clone(state.pool.resolver());
        let until = Instant::now() + state.pool.connect_timeout();
        drop(state);
        resolver.learn(&map.nodes, until);
        let mut state = self.lock()?;
        state.set_map(map);
        self.shared.hand_over(&state);
        Ok(())
    }

    /// Returns the epoch of the cluster map in use, or 0 without a map.
    pub fn epoch(&self) -> Result<u64, ClientError> {
        Ok(self.lock_even_closed()?.cluster.epoch())
    }

    /// Whether a node has reported a newer cluster map than the one in use.
    pub fn stale(&self) -> Result<bool, ClientError> {
        Ok(self.lock_even_closed()?.cluster.is_stale())
    }

    /// Starts a call. What can be sent at once is sent on this thread.
    ///
    /// # Errors
    /// The call does not fit its space or segments, too much is in flight, the client is closed,
    /// or the process was forked.
    pub fn start(&self, request: Request<'_>) -> Result<Operation, ClientError> {
        self.start_named(request, None)
    }

    /// Starts a call with the name of a retention's holder: a pin that retains or releases, or a
    /// call on retentions. The name has at most `HOLDER_BYTES_MAX` bytes.
    ///
    /// # Errors
    /// As [`Client::start`].
    pub fn start_named(
        &self,
        request: Request<'_>,
        name: Option<&[u8]>,
    ) -> Result<Operation, ClientError> {
        let keys = request.keys.len();
        if keys > KEYS_PER_CALL_MAX {
            return Err(ClientError::TooManyKeys {
                keys,
                limit: KEYS_PER_CALL_MAX,
            });
        }
        let (key, needs_write_keys, cut, rules) = self.check_call(&request)?;
        let (ids, write_keys) = if needs_write_keys && request.kind == OperationKind::Put {
            let write_keys = request.keys.write_keys()?;
            let ids = write_keys.iter().map(|it| key.written_id(it)).collect();
            (ids, write_keys)
        } else {
            (request.keys.ids(&key), Vec::new())
        };
        let deadline_ms = request.deadline_ms.min(u64::from(DEADLINE_MS_MAX));
        let deadline = Instant::now() + Duration::from_millis(deadline_ms);
        let (stripes, checksums) = match (cut, &request.segments) {
            (Some((scheme, block_bytes)), _) => self.stripes(&request, scheme, block_bytes)?,
            (None, Some(segments)) if request.kind == OperationKind::Put => {
                (None, self.checksums(segments, rules.is_some())?)
            }
            (None, _) => (None, Vec::new()),
        };
        let digests = match (rules, request.kind, &request.segments) {
            (Some(_), OperationKind::Put, Some(segments)) => digests(segments, self.workers())?,
            _ => Vec::new(),
        };
        let durable = rules.map(|rules| DurableCall::new(rules, request.keys, digests));
        let mut state = self.lock()?;
        let shared = state.start(Call {
            kind: request.kind,
            space: request.space,
            ids,
            write_keys,
            segments: request.segments,
            checksums,
            stripes,
            durable,
            argument: request.argument,
            holder: request.holder,
            name: name.map(Arc::from),
            first_position: request.first_position,
            deadline,
            notify: request.notify,
        })?;
        // Even if the call ended at once, a thread must drive the reconnects to failed nodes.
        if !shared.done() || state.pool.has_failed_nodes() {
            self.shared.after_start(&mut state, request.notify);
        }
        Ok(Operation {
            client: Arc::clone(&self.shared),
            shared,
        })
    }

    /// Checks a request against its space. Returns the space's key, whether it needs write keys,
    /// its erasure code if it is striped, and its quorum rules if it is durable.
    fn check_call(
        &self,
        request: &Request<'_>,
    ) -> Result<(SpaceKey, bool, Option<Cut>, Option<Rules>), ClientError> {
        let state = self.lock()?;
        let space = state.cluster.space(request.space)?;
        if let Some(segments) = &request.segments {
            let (keys, blocks) = (request.keys.len(), segments.blocks());
            if keys != blocks {
                return Err(SegmentsError::BlockCount { keys, blocks }.into());
            }
            if segments.block_bytes() != space.block_bytes {
                return Err(SegmentsError::BlockBytes {
                    space: request.space,
                    expected: space.block_bytes as u64,
                    found: segments.block_bytes() as u64,
                }
                .into());
            }
            if request.kind == OperationKind::Get
                && let Some(plane) = segments.readonly_plane()
            {
                return Err(SegmentsError::ReadOnly { plane }.into());
            }
        }
        let cut = space.scheme.map(|scheme| (scheme, space.block_bytes));
        if let (Some((scheme, block_bytes)), Some(_)) = (cut, &request.segments) {
            // Check the in-flight limit before any parity is computed or buffer is borrowed.
            let blocks = request.keys.len() as u64;
            state
                .operations
                .check_capacity(stripe_bytes(scheme, block_bytes, request.kind) * blocks)?;
        }
        let rules = space
            .rules
            .filter(|_| request.kind != OperationKind::Retentions);
        Ok((space.key.clone(), space.needs_write_keys, cut, rules))
    }

    /// Computes a put's checksums up front if it is durable, or if a node may read its memory
    /// directly (shared memory or RDMA). Otherwise returns none, and the sender computes them.
    fn checksums(
        &self,
        segments: &Arc<Segments>,
        is_durable: bool,
    ) -> Result<Vec<u32>, ClientError> {
        let state = self.lock()?;
        let is_offered = segments.offerable() && state.pool.has_local_node();
        if !is_durable && !is_offered && !state.rdma.is_in_use() {
            return Ok(Vec::new());
        }
        drop(state);
        segments.acquire()?;
        let read_bytes = usize::from(!segments.is_on_device()) * segments.block_bytes();
        let checksum = |block| segments.checksum(block);
        let checksums = self.workers().map(segments.blocks(), read_bytes, checksum);
        segments.release();
        Ok(checksums)
    }

    /// A descriptor that is readable when an operation started with `notify` has ended.
    pub fn event_fd(&self) -> Result<RawFd, ClientError> {
        Ok(self.lock_even_closed()?.operations.completed_fd())
    }

    /// Returns the tokens of the `notify` operations that have ended since the last call, and
    /// resets the event descriptor.
    pub fn completed(&self) -> Result<Vec<u64>, ClientError> {
        Ok(self.lock_even_closed()?.operations.take_completed())
    }

    /// Cancels all operations, closes every connection, and waits until `deadline` for the
    /// background thread to exit. It is safe to call this more than once.
    pub fn close(&self, deadline: Instant) -> Result<(), ClientError> {
        let mut state = self.lock_even_closed()?;
        if !state.pool.is_closed() {
            state.close();
        }
        self.shared.join_background(&mut state, deadline);
        Ok(())
    }

    pub(crate) fn buffers(&self) -> &Arc<Buffers> {
        &self.shared.buffers
    }

    pub(crate) fn workers(&self) -> &Arc<Workers> {
        &self.shared.workers
    }

    pub(crate) fn keep_moving(&self) {
        self.shared.keep_moving();
    }

    pub(crate) fn wake_driver(&self, state: &State) {
        self.shared.wake_driver(state);
    }

    pub(crate) fn lock(&self) -> Result<holdfast_sync::MutexGuard<'_, State>, ClientError> {
        let state = self.lock_even_closed()?;
        if state.pool.is_closed() {
            return Err(ClientError::Closed { what: "client" });
        }
        Ok(state)
    }

    pub(crate) fn lock_even_closed(
        &self,
    ) -> Result<holdfast_sync::MutexGuard<'_, State>, ClientError> {
        self.shared.fork.check()?;
        Ok(self.shared.state.lock())
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        if self.shared.fork.forked() {
            // Descriptors and locks belong to the parent: the child's copies are left alone.
            std::mem::forget(Arc::clone(&self.shared));
            return;
        }
        // This does not wait for the background thread, which exits by itself. The result can be
        // ignored, because closing fails only in a forked child.
        let _ = self.close(Instant::now());
    }
}

fn ticket_of(bytes: &[u8]) -> Result<[u8; TICKET_BYTES], ClientError> {
    bytes.try_into().map_err(|_| ClientError::Ticket {
        found: bytes.len(),
        expected: TICKET_BYTES,
    })
}
