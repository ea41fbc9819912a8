//! The event loop of one thread: it accepts connections and serves them in turns.

mod accepting;
mod polling;
mod ticks;

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::os::fd::AsRawFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::abort;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use foldhash::HashMap;
use holdfast_transport::Listener;
use holdfast_verbs::Completion;
use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use polling::Polling;

use crate::admission::cost::Work;
use crate::admission::scheduler::{Quantum, Scheduler};
use crate::connection::context::{Context, Scratch};
use crate::connection::{Connection, Turn};
use crate::metrics::traffic::key_counts;
use crate::rdma::{DEVICES_MAX, DeviceContexts};
use crate::server::inbox::{Inbox, WAKER};
use crate::server::shared::Shared;

const LISTENERS: usize = 1;
/// The first poller token of RDMA devices. Lower tokens belong to the waker and the listeners.
const RDMA_DEVICES: usize = 8;
const CONNECTIONS: usize = RDMA_DEVICES + DEVICES_MAX;
const EVENTS_MAX: usize = 256;
/// The polling interval while queue pairs are closing. It is short because they count against the
/// limit on queue pairs until they are gone.
const LOOK_AT_ENDING: Duration = Duration::from_millis(10);
/// The interval between deadline checks while requests are in progress, in milliseconds.
const TICK_BUSY_MS: u64 = 50;
/// The process aborts after this many consecutive rounds have panicked.
const FAULTS_MAX: u32 = 16;

/// One thread's connections, served in turns.
pub(crate) struct Reactor {
    shared: Arc<Shared>,
    inbox: Arc<Inbox>,
    /// The inboxes of all reactors, including this one. Accepted connections go to them in turn.
    peers: Vec<Arc<Inbox>>,
    next_peer: usize,
    listeners: Vec<Listener>,
    /// Whether a listener may have connections waiting.
    accepting: bool,
    poll: Poll,
    connections: HashMap<Token, Connection>,
    /// Declared after `connections`, so that it outlives the queue pairs that use it.
    device_contexts: DeviceContexts,
    /// One bit for each device context that has signalled a completion event.
    devices_ready: u32,
    rdma_completions: Vec<(Token, Completion)>,
    /// The newest connections, oldest first. They include every unauthenticated connection.
    newcomers: VecDeque<Token>,
    /// The connections whose deadlines every tick checks. It may name closed ones.
    watched: Vec<Token>,
    /// The idle connections, by the time of their next check. Ticks skip them until then.
    resting: BTreeSet<(u64, Token)>,
    next_token: usize,
    /// Connections with something to do, each at most once.
    scheduler: Scheduler,
    scratch: Scratch,
    tick_at_ms: u64,
    polling: Polling,
    /// Closed connections whose blocks the kernel may still be sending.
    lingering: Vec<Connection>,
}

impl Reactor {
    pub(crate) fn new(
        shared: Arc<Shared>,
        inbox: Arc<Inbox>,
        peers: Vec<Arc<Inbox>>,
        listeners: Vec<Listener>,
        poll: Poll,
    ) -> io::Result<Self> {
        for (index, listener) in listeners.iter().enumerate() {
            let token = Token(LISTENERS + index);
            let descriptor = listener.as_raw_fd();
            poll.registry()
                .register(&mut SourceFd(&descriptor), token, Interest::READABLE)?;
        }
        let device_contexts =
            DeviceContexts::new(poll.registry().try_clone()?, Token(RDMA_DEVICES));
        let scheduler = Scheduler::new(*shared.qos.settings.lock());
        Ok(Self {
            polling: Polling::new(shared.config.spin_us),
            device_contexts,
            devices_ready: 0,
            rdma_completions: Vec::new(),
            shared,
            inbox,
            peers,
            next_peer: 0,
            accepting: !listeners.is_empty(),
            listeners,
            poll,
            connections: HashMap::default(),
            newcomers: VecDeque::new(),
            watched: Vec::new(),
            resting: BTreeSet::new(),
            next_token: CONNECTIONS,
            scheduler,
            scratch: Scratch::default(),
            tick_at_ms: 0,
            lingering: Vec::new(),
        })
    }

    /// Serves until the node stops. A panic in a connection's turn closes that connection; any
    /// other panic is counted, and the loop continues. Repeated panics abort the process, because a
    /// node that listens but does not serve is worse than a dead one.
    pub(crate) fn run(mut self) {
        let mut events = Events::with_capacity(EVENTS_MAX);
        let mut faults = 0;
        loop {
            let turn = catch_unwind(AssertUnwindSafe(|| self.round(&mut events)));
            match turn {
                Ok(true) => faults = 0,
                Ok(false) => return,
                Err(_) => {
                    self.inbox.counters.panics.add(1);
                    faults += 1;
                    if faults == FAULTS_MAX {
                        abort();
                    }
                }
            }
        }
    }

    /// Polls for events and serves the ready connections. Returns false once the node has stopped.
    fn round(&mut self, events: &mut Events) -> bool {
        let timeout = self.timeout();
        if let Err(error) = self.poll.poll(events, Some(timeout)) {
            let interrupted = error.kind() == io::ErrorKind::Interrupted;
            assert!(interrupted, "the kernel's poller fails: {error}");
        }
        if timeout.is_zero() && events.is_empty() && self.scheduler.ready_count() == 0 {
            // Yield while spinning, because a client on this host may be waiting for this core.
            thread::yield_now();
            self.polling
                .note_empty_look(self.shared.clock.monotonic_us());
        }
        for event in events.iter() {
            self.note(event);
        }
        self.take_streams();
        self.take_woken();
        self.take_rdma_completions(timeout.is_zero());
        if self.accepting {
            self.accept();
        }
        self.serve();
        let now_us = self.shared.clock.monotonic_us();
        if now_us / 1000 >= self.tick_at_ms || self.shared.is_stopping() {
            self.tick(now_us / 1000);
        }
        !self.is_over(now_us / 1000)
    }

    /// Runs as many turns as there are ready connections, in fair order. While a tenant makes small
    /// requests, it returns after one short turn's worth of bytes, to notice new requests quickly.
    fn serve(&mut self) {
        let mut now_us = self.shared.clock.monotonic_us();
        while let Some(token) = self.scheduler.pop_due(now_us) {
            self.queue(token);
        }
        let (turns, mut cost) = (self.scheduler.ready_count(), 0);
        let (began_us, mut has_small_request) = (now_us, false);
        for turn in 0..turns {
            if turn > 0 {
                now_us = self.shared.clock.monotonic_us();
            }
            let Some((token, flow, quantum)) = self.scheduler.pop(&self.shared.qos, now_us) else {
                break;
            };
            if let Some(connection) = self.connections.get_mut(&token) {
                connection.is_queued = false;
            }
            let (next, work) = self.turn(token, quantum, now_us, Connection::turn);
            self.scheduler.charge(flow, &work, &self.shared.qos, now_us);
            self.end_turn(token, next, now_us);
            cost += work.cost();
            has_small_request |= work.has_small_request;
            if quantum.is_short() && cost >= quantum.bytes as u64 {
                break;
            }
        }
        if turns > 0 {
            let times_us = (began_us, self.shared.clock.monotonic_us());
            self.polling
                .note_work(times_us, has_small_request.then_some(cost));
        }
    }

    fn timeout(&self) -> Duration {
        if self.scheduler.ready_count() > 0 || self.device_contexts.are_polled() {
            return Duration::ZERO;
        }
        let now_us = self.shared.clock.monotonic_us();
        if now_us < self.polling.until_us {
            return Duration::ZERO;
        }
        let timer_us = self.scheduler.next_timer_us().unwrap_or(u64::MAX);
        let wake_us = timer_us.min(self.tick_at_ms * 1000);
        let until_tick = Duration::from_micros(wake_us.saturating_sub(now_us));
        match self.device_contexts.are_ending() {
            true => until_tick.min(LOOK_AT_ENDING),
            false => until_tick,
        }
    }

    fn note(&mut self, event: &Event) {
        let token = event.token();
        if token == WAKER {
            return;
        }
        if token.0 < RDMA_DEVICES {
            self.accepting = true;
            return;
        }
        if token.0 < CONNECTIONS {
            self.devices_ready |= 1 << (token.0 - RDMA_DEVICES);
            self.inbox.counters.remote_wakes.add(1);
            return;
        }
        if let Some(connection) = self.connections.get_mut(&token) {
            // The kernel reports the end of a zero-copy send as an error event, too.
            let readable = event.is_readable() || event.is_error();
            connection.note_ready(readable, event.is_read_closed(), event.is_writable());
            self.queue(token);
        }
    }

    fn queue(&mut self, token: Token) {
        if let Some(connection) = self.connections.get_mut(&token)
            && !connection.is_queued
        {
            connection.is_queued = true;
            if let Some(until_ms) = connection.rests_until_ms.take() {
                self.resting.remove(&(until_ms, token));
                self.watched.push(token);
            }
            let (flow, priority) = connection.class();
            self.scheduler.push(flow, priority, token);
        }
    }

    /// Runs `work` on one connection. Returns the outcome of the turn, and the work done.
    fn turn(
        &mut self,
        token: Token,
        quantum: Quantum,
        now_us: u64,
        work: impl FnOnce(&mut Connection, &mut Context<'_>) -> Turn,
    ) -> (Turn, Work) {
        let Some(connection) = self.connections.get_mut(&token) else {
            return (Turn::Wait, Work::default());
        };
        let mut context = Context {
            shared: &self.shared,
            counters: &self.inbox.counters,
            inbox: &self.inbox,
            token,
            scratch: &mut self.scratch,
            device_contexts: &mut self.device_contexts,
            now_us,
            flow: connection.class().0,
            quantum,
            work: Work::default(),
            payload_bytes: 0,
            wait_percent_max: self.scheduler.settings.wait_percent_max,
        };
        let keys_before = key_counts(&self.inbox.counters);
        let turn = catch_unwind(AssertUnwindSafe(|| work(connection, &mut context)));
        let done = context.work;
        if let Some(qos) = connection.tenant_qos() {
            let keys_after = key_counts(&self.inbox.counters);
            qos.counters.add_keys(keys_before, keys_after);
        }
        if let Some(look_ms) = connection.next_look_ms() {
            // Advance the next tick, because a newly parked request may expire before it.
            self.tick_at_ms = self.tick_at_ms.min(look_ms);
        }
        if let Some(at_us) = connection.deferred_until_us() {
            self.scheduler.set_timer(token, at_us);
        }
        let turn = turn.unwrap_or_else(|_| {
            self.inbox.counters.panics.add(1);
            self.scratch = Scratch::default();
            Turn::Over
        });
        (turn, done)
    }

    fn end_turn(&mut self, token: Token, next: Turn, now_us: u64) {
        match next {
            Turn::Wait => {}
            Turn::Again => self.queue(token),
            Turn::Throttled => self.scheduler.wait_for_link(token, now_us),
            Turn::Over => self.close(token),
        }
    }

    fn close(&mut self, token: Token) {
        if let Some(mut connection) = self.connections.remove(&token) {
            if let Some(until_ms) = connection.rests_until_ms {
                self.resting.remove(&(until_ms, token));
            }
            connection.end_rdma(
                &mut self.device_contexts,
                self.shared.clock.monotonic_us() / 1000,
            );
            let descriptor = connection.stream().as_raw_fd();
            // An error is harmless, because closing the socket also deregisters it.
            let _ = self.poll.registry().deregister(&mut SourceFd(&descriptor));
            self.shared.connections.fetch_sub(1, Ordering::Relaxed);
            if connection.abort_sends() {
                self.lingering.push(connection);
            }
        }
    }

    fn take_woken(&mut self) {
        let mut woken = std::mem::take(&mut *self.inbox.woken.lock());
        self.device_contexts.take_affected(&mut woken);
        for token in woken {
            self.queue(token);
        }
    }

    /// Passes RDMA completions to their connections. If `awake` is set, the reactor is spinning and
    /// polls all devices, not only those that signalled an event.
    fn take_rdma_completions(&mut self, awake: bool) {
        let told = std::mem::take(&mut self.devices_ready);
        let now_us = self.shared.clock.monotonic_us();
        let mut completions = std::mem::take(&mut self.rdma_completions);
        self.device_contexts
            .take_completions((told, awake), now_us, &mut completions);
        for (token, end) in completions.drain(..) {
            if let Some(connection) = self.connections.get_mut(&token) {
                connection.note_completion(&end);
                self.queue(token);
            }
        }
        self.rdma_completions = completions;
    }

    /// Returns whether a stopping reactor can exit. Past the deadline, it closes all connections.
    fn is_over(&mut self, now_ms: u64) -> bool {
        if !self.shared.is_stopping() {
            return false;
        }
        self.listeners.clear();
        if now_ms >= self.shared.stop_at_ms() {
            let tokens: Vec<Token> = self.connections.keys().copied().collect();
            for token in tokens {
                self.close(token);
            }
        }
        self.connections.is_empty() && self.inbox.streams.lock().is_empty()
    }
}
