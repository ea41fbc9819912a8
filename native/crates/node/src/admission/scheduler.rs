//! Chooses which connection of a reactor has the next turn, and how much it may do in it.

use std::collections::BTreeSet;

use holdfast_qos::{FairQueue, Flow, Priority, SMALL_BYTES_MAX};
use mio::Token;

use super::cost::Work;
use super::qos::{Qos, QosSettings};

/// The byte limit of a full turn, which applies while no other tenant makes small requests.
const TURN_BYTES: usize = 2 << 20;
/// The request limit of a full turn.
const TURN_REQUESTS: usize = 64;
/// The request limit of a short turn.
const SHORT_TURN_REQUESTS: usize = 8;
/// Other tenants' turns stay short for this long after a small request.
const SHORT_TURNS_US: u64 = 1_000_000;
/// How long sending or receiving pauses once the link's tokens are used up. All connections resume
/// together, so that the fair queue decides which of them get the new tokens.
const LINK_PAUSE_US: u64 = 1000;

/// What a connection may do in one turn.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Quantum {
    /// The byte limit, which applies separately to sending, receiving and copying.
    pub(crate) bytes: usize,
    pub(crate) requests: usize,
    /// The bytes that the link's rate limit allows this turn to send.
    pub(crate) link_send_bytes: usize,
    /// The payload bytes that the link's rate limit allows this turn to receive.
    pub(crate) link_receive_bytes: usize,
}

impl Quantum {
    pub(crate) const FULL: Self = Self {
        bytes: TURN_BYTES,
        requests: TURN_REQUESTS,
        link_send_bytes: usize::MAX,
        link_receive_bytes: usize::MAX,
    };

    pub(crate) fn is_short(&self) -> bool {
        self.requests < TURN_REQUESTS
    }
}

/// Holds the connections of one reactor that are ready for a turn or wait for a timer.
pub(crate) struct Scheduler {
    pub(crate) settings: QosSettings,
    ready: FairQueue<Token>,
    /// The pending timers: the time in microseconds, and the connection that then gets a turn.
    timers: BTreeSet<(u64, Token)>,
    /// The last two flows that made small requests, each with the time until which the turns of
    /// other flows are kept short.
    latency_bound: [(u32, u64); 2],
    /// The times until which the link's rate limit pauses sending and receiving.
    link_closed_until_us: [u64; 2],
}

impl Scheduler {
    pub(crate) fn new(settings: QosSettings) -> Self {
        Self {
            settings,
            ready: FairQueue::new(settings.credit_bytes),
            timers: BTreeSet::new(),
            latency_bound: [(0, 0); 2],
            link_closed_until_us: [0; 2],
        }
    }

    pub(crate) fn ready_count(&self) -> usize {
        self.ready.len()
    }

    pub(crate) fn push(&mut self, flow: Flow, priority: Priority, token: Token) {
        self.ready.push(flow, priority, token);
    }

    /// Returns the connection whose turn it is. The caller then calls [`Scheduler::charge`].
    pub(crate) fn pop(&mut self, qos: &Qos, now_us: u64) -> Option<(Token, Flow, Quantum)> {
        let (flow, priority, token) = self.ready.pop()?;
        let mut quantum = Quantum::FULL;
        let is_other = |(id, until_us): &(u32, u64)| *id != flow.id && now_us < *until_us;
        if self.latency_bound.iter().any(is_other) {
            quantum.bytes = self.settings.short_turn_bytes;
            quantum.requests = SHORT_TURN_REQUESTS;
        }
        if self.settings.network_bytes_per_s > 0 {
            let may_overdraw = priority == Priority::Urgent && self.ready.is_within_share(flow);
            let least = if may_overdraw { SMALL_BYTES_MAX } else { 0 };
            let allowances = self.link_allowances(qos, now_us);
            [quantum.link_send_bytes, quantum.link_receive_bytes] =
                allowances.map(|bytes| bytes.max(least as usize));
        }
        Some((token, flow, quantum))
    }

    fn link_allowances(&mut self, qos: &Qos, now_us: u64) -> [usize; 2] {
        let mut link = qos.link.lock();
        let balances = [link.send.balance(now_us), link.receive.balance(now_us)];
        drop(link);
        std::array::from_fn(|direction| {
            let closed_until_us = &mut self.link_closed_until_us[direction];
            if now_us >= *closed_until_us && balances[direction] <= 0 {
                *closed_until_us = now_us + LINK_PAUSE_US;
            }
            match now_us < *closed_until_us {
                true => 0,
                false => (balances[direction] as usize).max(self.settings.short_turn_bytes),
            }
        })
    }

    /// Counts a turn's work against its flow and the link.
    pub(crate) fn charge(&mut self, flow: Flow, work: &Work, qos: &Qos, now_us: u64) {
        self.ready.charge(flow, work.cost());
        if work.has_small_request {
            if self.latency_bound[0].0 != flow.id {
                self.latency_bound.swap(0, 1);
            }
            self.latency_bound[0] = (flow.id, now_us + SHORT_TURNS_US);
        }
        if self.settings.network_bytes_per_s > 0 {
            let mut link = qos.link.lock();
            link.send.take(work.sent_bytes, now_us);
            link.receive.take(work.received_bytes, now_us);
        }
    }

    /// Gives a connection a turn when the link opens again.
    pub(crate) fn wait_for_link(&mut self, token: Token, now_us: u64) {
        let closed = self.link_closed_until_us.into_iter();
        let at_us = closed.filter(|until_us| *until_us > now_us).min();
        self.set_timer(token, at_us.unwrap_or(now_us));
    }

    pub(crate) fn set_timer(&mut self, token: Token, at_us: u64) {
        self.timers.insert((at_us, token));
    }

    pub(crate) fn next_timer_us(&self) -> Option<u64> {
        self.timers.first().map(|(at_us, _)| *at_us)
    }

    /// Removes a timer that is due, and returns its connection.
    pub(crate) fn pop_due(&mut self, now_us: u64) -> Option<Token> {
        self.next_timer_us().filter(|at_us| *at_us <= now_us)?;
        self.timers.pop_first().map(|(_, token)| token)
    }
}
