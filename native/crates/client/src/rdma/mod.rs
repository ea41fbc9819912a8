//! RDMA transfers through a queue pair beside each connection (docs/operations/rdma.md).
//!
//! One thread of the calling program drives the verbs library. It executes [`RdmaCommand`]s and
//! reports their results. A connection uses its stream until its queue pair has completed a round
//! trip, and again after the queue pair fails.
//!
//! If a get ends before its response, the device may still write to its memory. The operation
//! therefore finishes only after the queue pair is closed.

pub(crate) mod command;
mod device_thread;
mod registration;
mod window;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use holdfast_wire::FEATURE_RDMA;

use command::RdmaCommand;
use window::Window;

use crate::connection::interrupted::Interrupted;
use crate::connection::{Connection, ConnectionFailure};
use crate::numbered::Numbered;
use crate::ops::request::RequestKind;
use crate::runtime::poller::EventDescriptor;
use crate::runtime::timer_queue::TimerQueue;
use crate::stripe::buffer_pool::{Bounce, BufferPools};
use crate::{ClientConfig, ClientError, Region, TransportChoice};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RdmaTimer {
    /// The deadline for the queue pair with this number to complete its first round trip.
    Open(u64),
    /// The time at which the connection with this number may open a new queue pair.
    Reopen(u64),
    /// The next check for overdue gets, while connections wait for room in the RDMA window.
    Window,
}

/// The gets and buffers of a closing queue pair, which the device may still write to.
struct Closing {
    gets: Vec<Interrupted>,
    _bounces: Vec<Bounce>,
}

/// The registration queue of one device, which registers one region at a time.
struct Registering {
    /// The region being registered. It counts as in use, so that it cannot be freed meanwhile.
    under_way: Arc<Region>,
    waiting: Waiting,
}

/// The regions that wait to be registered, by region number. They may be closed or dropped first.
type Waiting = BTreeMap<u64, Weak<Region>>;

#[derive(Default)]
struct Counters {
    failures: u64,
    requests: u64,
    completions: u64,
    wakes: u64,
}

/// The client's queue pairs, memory registrations and commands for the device thread.
pub(crate) struct RdmaState {
    /// Whether payload may move only by RDMA.
    is_required: bool,
    connect_timeout: Duration,
    commands: Vec<RdmaCommand>,
    /// Wakes the device thread.
    event: EventDescriptor,
    /// The connection of each open queue pair.
    pairs: Numbered<u64, u64>,
    last_pair: u64,
    closing: Numbered<u64, Closing>,
    window: Window,
    buffers: BufferPools,
    /// The registrations in progress, by device.
    registering: Numbered<u64, Registering>,
    timers: TimerQueue<RdmaTimer>,
    counters: Counters,
    is_closed: bool,
}

impl RdmaState {
    pub(crate) fn new(config: &ClientConfig) -> Result<Self, ClientError> {
        Ok(Self {
            is_required: config.transport == TransportChoice::Rdma,
            connect_timeout: Duration::from_millis(config.connect_timeout_ms.into()),
            commands: Vec::new(),
            event: EventDescriptor::new()?,
            pairs: Numbered::default(),
            last_pair: 0,
            closing: Numbered::default(),
            window: Window::default(),
            buffers: BufferPools::new(config.rdma_window_bytes),
            registering: Numbered::default(),
            timers: TimerQueue::default(),
            counters: Counters::default(),
            is_closed: false,
        })
    }

    /// Stops opening pairs and registering memory, and wakes the device thread so that it can exit.
    pub(crate) fn close(&mut self) {
        self.is_closed = true;
        self.timers.clear();
        self.buffers = BufferPools::new(0);
        self.event.set();
    }

    pub(crate) fn command(&mut self, command: RdmaCommand) {
        self.commands.push(command);
        self.event.set();
    }

    pub(crate) fn has_pairs(&self) -> bool {
        !self.pairs.is_empty()
    }

    /// Whether payload is likely to move by RDMA.
    pub(crate) fn is_in_use(&self) -> bool {
        self.is_required || self.has_pairs()
    }

    pub(crate) fn connection_of(&self, pair: u64) -> Option<u64> {
        self.pairs.get(&pair).copied()
    }

    pub(crate) fn buffers(&self) -> &BufferPools {
        &self.buffers
    }

    /// Counts a failure and warns the user about it.
    pub(crate) fn report_failure(&mut self, reason: &str) {
        self.counters.failures += 1;
        let why = reason.to_owned();
        self.command(RdmaCommand::Warn { why });
    }

    /// Starts to open a queue pair for a connection, if its node supports RDMA.
    pub(crate) fn open_pair(&mut self, number: u64, connection: &mut Connection) {
        let pair = self.last_pair + 1;
        if connection.node_supports(FEATURE_RDMA)
            && !self.is_closed
            && let Some(route) = connection.begin_queue_pair(pair)
        {
            self.last_pair = pair;
            self.pairs.insert(pair, number);
            self.command(RdmaCommand::Open { pair, route });
            let by = Instant::now() + self.connect_timeout;
            self.timers.push(by, RdmaTimer::Open(pair));
        }
    }

    /// Starts to close a connection's queue pair, and returns the puts that it carried. Its gets
    /// are held until the device confirms the close. Returns `None` if there is no queue pair.
    pub(crate) fn close_pair(
        &mut self,
        number: u64,
        connection: &mut Connection,
        failure: &ConnectionFailure,
        keeps_stream: bool,
    ) -> Option<Vec<Interrupted>> {
        let (pair, requests, _bounces) = connection.end_queue_pair()?;
        let now = Instant::now();
        let pause = match failure.is_deliberate() {
            true => Duration::ZERO,
            false => connection.rdma_backoff.after_failure(now),
        };
        self.timers.push(now + pause, RdmaTimer::Reopen(number));
        self.pairs.remove(&pair);
        self.command(RdmaCommand::Close { pair });
        if keeps_stream && let ConnectionFailure::Rdma(reason) = failure {
            self.report_failure(reason);
        }
        // Resending a put over the stream is safe: it keeps its write id, so the node recognizes
        // the blocks that it has already stored.
        let put_failure = match keeps_stream && !self.is_required {
            true => &ConnectionFailure::MidPayload,
            false => failure,
        };
        let (mut gets, mut puts) = (Vec::new(), Vec::new());
        for request in requests {
            if request.kind == RequestKind::Get {
                gets.push(failure.interrupt(connection.node, request, true));
            } else if !request.abandoned && request.operation != 0 {
                puts.push(put_failure.interrupt(connection.node, request, true));
            }
        }
        self.closing.insert(pair, Closing { gets, _bounces });
        Some(puts)
    }

    /// The number of an operation's gets that wait for their queue pair to close.
    pub(crate) fn closing_gets(&self, operation: u64) -> usize {
        let gets = self.closing.values().flat_map(|closing| &closing.gets);
        gets.filter(|it| it.request.operation == operation).count()
    }

    /// Forgets a queue pair that the device has closed, and returns the gets that it carried.
    pub(crate) fn take_closed(&mut self, pair: u64) -> Vec<Interrupted> {
        self.closing.remove(&pair).map_or(Vec::new(), |it| it.gets)
    }

    /// Passes a connection's new messages and unregistered memory to the device thread.
    /// `arriving_before` is the connection's `arriving_bytes()` from before it queued them.
    pub(crate) fn send_queued(
        &mut self,
        number: u64,
        connection: &mut Connection,
        arriving_before: u64,
    ) {
        self.reserve_window(connection.arriving_bytes() - arriving_before);
        if connection.awaits_window() {
            self.await_window(number);
        }
        let Some(work) = connection.take_rdma_work() else {
            return;
        };
        let pair = work.pair;
        self.counters.requests += work.messages.len() as u64;
        for message in work.messages {
            self.command(RdmaCommand::Send { pair, message });
        }
        for (domain, region) in work.unregistered {
            self.register(domain, &region);
        }
    }

    pub(crate) fn next_timer(&self) -> Option<Instant> {
        self.timers.next()
    }

    pub(crate) fn pop_timer(&mut self, now: Instant) -> Option<RdmaTimer> {
        self.timers.pop_due(now)
    }

    pub(crate) fn stats(&self) -> [(&'static str, u64); 5] {
        [
            ("remote_failures", self.counters.failures),
            ("remote_requests", self.counters.requests),
            ("remote_ends", self.counters.completions),
            ("remote_wakes", self.counters.wakes),
            ("remote_pairs", self.pairs.len() as u64),
        ]
    }
}
