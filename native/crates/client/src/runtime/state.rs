//! The state that the client's lock protects, and the life cycle of an operation.
//!
//! [`State`] has no data of its own. It owns the parts and passes events between them: requests
//! from operations to the pool here, responses back in `events.rs`, and timeouts in `timers.rs`.

use std::sync::Arc;
use std::time::Instant;

use holdfast_wire::KeyStatus;

use super::driver::DriverState;
use super::poller::Poller;
use super::workers::Workers;
use crate::cluster::view::ClusterView;
use crate::connection::pool::ConnectionPool;
use crate::ops::batches::Batch;
use crate::ops::durable::DurableCoordinator;
use crate::ops::kind::OperationKind;
use crate::ops::operation::{Call, OperationShared, Running};
use crate::ops::request::Request;
use crate::ops::table::OperationTable;
use crate::ops::touches::Touches;
use crate::rdma::RdmaState;
use crate::stripe::scheduler::StripeScheduler;
use crate::{ClientConfig, ClientError, ClusterMap};

pub(crate) struct State {
    pub cluster: ClusterView,
    pub pool: ConnectionPool,
    pub operations: OperationTable,
    pub rdma: RdmaState,
    pub stripes: StripeScheduler,
    pub touches: Touches,
    pub durable: DurableCoordinator,
    pub driver: DriverState,
    pub workers: Arc<Workers>,
}

impl State {
    pub(crate) fn new(config: ClientConfig, poller: &Arc<Poller>) -> Result<Self, ClientError> {
        Ok(Self {
            cluster: ClusterView::new(config.cluster),
            operations: OperationTable::new(&config)?,
            rdma: RdmaState::new(&config)?,
            stripes: StripeScheduler::default(),
            touches: Touches::default(),
            durable: DurableCoordinator::default(),
            driver: DriverState::new(config.spin_us, Arc::clone(poller)),
            workers: Workers::new(config.threads),
            pool: ConnectionPool::new(config, Arc::clone(poller)),
        })
    }

    /// Cancels every operation and closes every connection.
    pub(crate) fn close(&mut self) {
        for token in self.operations.tokens(|_| true) {
            self.end(token, KeyStatus::Cancelled);
        }
        self.pool.close(&mut self.rdma);
        self.rdma.close();
        self.workers.close();
    }

    /// Installs a map if it is newer than the one in use.
    pub(crate) fn set_map(&mut self, map: ClusterMap) {
        match self.cluster.map().map(|it| it.epoch) {
            Some(epoch) if epoch > map.epoch => {}
            Some(epoch) if epoch == map.epoch => {
                self.cluster
                    .set_stale(self.pool.has_seen_epoch_after(epoch));
            }
            _ => {
                self.pool.set_nodes(&map.nodes);
                self.cluster.install(Arc::new(map));
                for token in self.operations.tokens(|it| !it.deferred.is_empty()) {
                    self.retry_deferred(token);
                }
                self.settle();
            }
        }
    }

    /// Starts an operation and sends as much of it as the sockets accept.
    pub(crate) fn start(&mut self, call: Call) -> Result<Arc<OperationShared>, ClientError> {
        let mut running = self.operations.admit(call, &self.cluster)?;
        let shared = Arc::clone(&running.shared);
        // First detect connections that the node has closed as idle. An RDMA put on such a
        // connection would end with the status `Unknown`.
        if running.kind == OperationKind::Put && self.rdma.has_pairs() && !self.driver.is_polling()
        {
            for closed in self.pool.poll_now().iter().filter(|it| it.hung_up) {
                self.drain(closed.token);
            }
        }
        // Advance pending handshakes. If all calls fail at once, no thread waits and polls, so the
        // client would otherwise not notice that a node is back.
        if self.pool.has_handshakes() && !self.driver.is_polling() {
            self.pool.poll_now();
            while self.work() {}
        }
        let keys = running.undecided_keys();
        self.dispatch(&mut running, keys);
        if running.undecided > 0 && running.durable.is_some() {
            self.schedule_durable_poll(running.token(), Instant::now());
        } else if running.undecided > 0 {
            running.schedule_hedge(&self.pool, &mut self.operations, Instant::now());
        }
        self.put_back(running);
        self.settle();
        Ok(shared)
    }

    /// Takes keys one step further: sends their next requests, defers them or decides them.
    pub(super) fn dispatch(&mut self, running: &mut Running, keys: Vec<u32>) {
        if running.durable.is_none() {
            if !keys.is_empty() && !running.awaits_wider_map(&keys, &mut self.cluster) {
                self.route(running, &keys);
            }
            return;
        }
        let (batches, reading) =
            (self.durable).advance(running, keys, &self.cluster, &mut self.pool);
        self.send(running, batches.into_iter().map(Batch::from));
        if !reading.is_empty() {
            self.route(running, &reading);
            running.schedule_hedge_soon(&self.pool, &mut self.operations);
        }
    }

    /// Sends keys to the nodes that hold their replicas or chunks.
    pub(super) fn route(&mut self, running: &mut Running, keys: &[u32]) {
        let (pool, cluster) = (&mut self.pool, &mut self.cluster);
        let batches = match running.stripes {
            None if running.kind == OperationKind::Retentions => running.route_to_nodes(keys, pool),
            None => running.route_replicas(keys, pool, cluster),
            Some(_) if running.kind.asks_all() => running.route_to_owners(keys, pool),
            Some(_) => self.stripes.route_read(running, keys, pool, cluster),
        };
        self.send(running, batches.into_vec());
        self.decode_if_ready(running);
    }

    /// Splits batches into requests of bounded size and submits them.
    fn send(&mut self, running: &mut Running, batches: impl IntoIterator<Item = Batch>) {
        for batch in batches {
            let node = batch.target.node;
            let most = running.keys_per_request(&batch, &self.pool, self.rdma.has_pairs());
            if batch.keys.len() <= most {
                let request = running.request(batch);
                self.submit(running, node, request);
                continue;
            }
            for part in batch.parts(most) {
                let request = running.request(part);
                self.submit(running, node, request);
            }
        }
    }

    /// Passes a request to the pool. If the node is unreachable, its keys go elsewhere.
    pub(super) fn submit(&mut self, running: &mut Running, node: u64, request: Request) {
        match self.pool.submit(node, request) {
            Ok(number) if running.connections.contains(&number) => {}
            Ok(number) => running.connections.push(number),
            Err(mut request) => {
                request.fill(KeyStatus::Unreachable);
                let unfinished = self.record(running, node, &request);
                self.dispatch(running, unfinished);
            }
        }
    }

    /// Records a request's results in the pool and the operation. Returns the unfinished keys.
    pub(super) fn record(
        &mut self,
        running: &mut Running,
        node: u64,
        request: &Request,
    ) -> Vec<u32> {
        self.pool.record_response(node, request);
        self.durable.record_response(request);
        running.record(node, request, &mut self.pool)
    }

    /// Once a striped read has enough chunks for every key, cancels the rest and starts decoding.
    pub(super) fn decode_if_ready(&mut self, running: &mut Running) {
        if running.is_ready_to_decode() {
            self.operations.discard_copies(running);
            if running.close_stripes() {
                (self.pool).skip_remaining(running.token(), &running.connections, &mut self.rdma);
            }
            self.operations.queue_decode(running);
        }
    }

    /// Returns an operation to the table, or finishes it if it is complete.
    pub(crate) fn put_back(&mut self, mut running: Box<Running>) {
        if !running.is_complete() {
            if let Some(when) = (self.operations).schedule_retry(&mut running, self.cluster.epoch())
            {
                self.driver.wake_before(when);
            }
            return self.operations.insert(running);
        }
        if running.close_stripes() || running.durable.is_some() {
            (self.pool).skip_remaining(running.token(), &running.connections, &mut self.rdma);
        }
        self.stripes.on_finished(&running);
        self.touches.collect(&running, &mut self.pool);
        self.operations.finish(&mut running);
    }

    /// Ends an operation early and gives its undecided keys `status`. It finishes as soon as no
    /// thread or device accesses its memory.
    pub(crate) fn end(&mut self, token: u64, status: KeyStatus) {
        let Some(mut running) = self.operations.take(token) else {
            return;
        };
        if running.ending.is_none() {
            running.begin_ending(status);
            let copies = self.operations.discard_copies(&mut running);
            let copies = copies.into_iter().map(|it| (it.node, *it.request));
            let sent = (self.pool).cancel(token, &running.connections, &mut self.rdma);
            for (node, mut request) in copies.chain(sent) {
                let is_unknown = request.may_have_written();
                request.fill(if is_unknown {
                    KeyStatus::Unknown
                } else {
                    status
                });
                let unfinished = self.record(&mut running, node, &request);
                // Other chunks of a striped block may make up for a missing one.
                if running.stripes.is_none() {
                    for key in unfinished {
                        running.decide_by_responses(key);
                    }
                }
            }
            running.copying += self.rdma.closing_gets(token);
            running.end_stripes(status, &mut self.operations);
            if running.copying == 0 {
                running.decide_remaining(status);
            }
        }
        self.put_back(running);
        self.resume_interrupted();
    }
}
