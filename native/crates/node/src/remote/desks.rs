use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use holdfast_verbs::{Chain, Completion, Peer, Priority, QueuePair, VerbsError};
use holdfast_wire::{AnswerStatus, Endpoint};
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};

use super::RdmaSettings;
use super::card::{Card, Way};
use super::desk::{Desk, MESSAGE_BYTES, MESSAGES};
use super::pair::{Ended, RemotePair};
use crate::session::{Caller, Denied};

/// Cards that one reactor serves at most.
pub(crate) const DESKS_MAX: usize = 8;
/// How long a device is polled after its last news, microseconds: some round trips, so that the end
/// of a small transfer costs no interrupt.
const POLL_US: u64 = 50;
/// What callers may ask for as [`Endpoint::ack_timeout`]: 67 ms to 1.1 s. With all tries a silent
/// one is given up after 0.5 to 7.5 s, and holds its blocks no longer.
const ACK_TIMEOUT_MIN: u8 = 14;
const ACK_TIMEOUT_MAX: u8 = 18;

/// What one reactor has on the node's cards, made when the first caller needs it.
pub(crate) struct Desks {
    registry: Registry,
    /// Token of the first desk's completions at the poller.
    first_token: usize,
    desks: Vec<Desk>,
    chain: Chain,
    ends: Vec<Completion>,
    /// Queue pairs opened so far.
    opened: u64,
}

impl Desks {
    pub(crate) fn new(registry: Registry, first_token: Token) -> Self {
        Self {
            registry,
            first_token: first_token.0,
            desks: Vec::new(),
            chain: Chain::default(),
            ends: Vec::new(),
            opened: 0,
        }
    }

    /// A queue pair for a connection, and this side of it.
    pub(crate) fn open(
        &mut self,
        settings: &RdmaSettings,
        way: &Way,
        (caller, token): (Caller, Token),
        peer: &Endpoint,
        now_ms: u64,
    ) -> Result<(RemotePair, Endpoint), Denied> {
        let place = self.place_of(&way.card, settings.pairs_max)?;
        let desk = &mut self.desks[place];
        if let Some(text) = desk.refusal(caller) {
            return Err(Denied::new(AnswerStatus::Busy, text));
        }
        let ack_timeout = peer.ack_timeout.clamp(ACK_TIMEOUT_MIN, ACK_TIMEOUT_MAX);
        let mut pair = desk
            .open(&way.port, (caller, token), ack_timeout)
            .map_err(refused)?;
        // A number that is hard to guess, so that packets of an earlier connection do not fit.
        let first_packet = RandomState::new().hash_one(peer.queue_pair) as u32 & 0xFF_FFFF;
        let peer = Peer {
            queue_pair: peer.queue_pair,
            first_packet: peer.first_packet,
            gid: peer.gid,
            lid: peer.lid,
            mtu: peer.mtu,
            reads_max: peer.reads_max,
        };
        self.opened += 1;
        let serial = (place, self.opened);
        let (run_bytes_max, own) = match connect(&mut pair, first_packet, &peer, settings.priority)
        {
            Ok(known) => known,
            Err(error) => {
                // It has a place at the desk, which only this gives back.
                desk.take_back(RemotePair::new(pair, serial, 0), now_ms);
                return Err(refused(error));
            }
        };
        let pair = RemotePair::new(pair, serial, run_bytes_max);
        let endpoint = Endpoint {
            queue_pair: own.queue_pair,
            first_packet,
            gid: own.gid,
            lid: own.lid,
            mtu: own.mtu,
            reads_max: own.reads_max,
            messages: MESSAGES,
            message_bytes: MESSAGE_BYTES,
            ack_timeout,
            traffic_class: settings.priority.traffic_class,
            service_level: settings.priority.service_level,
        };
        Ok((pair, endpoint))
    }

    /// The desk of a card, which is made if there is none.
    fn place_of(&mut self, card: &Arc<Card>, pairs_max: u32) -> Result<usize, Denied> {
        let known = |desk: &Desk| desk.card().domain.name() == card.domain.name();
        if let Some(place) = self.desks.iter().position(known) {
            return Ok(place);
        }
        if self.desks.len() == DESKS_MAX {
            let text = format!("{DESKS_MAX} RDMA devices are in use, no more are possible");
            return Err(Denied::new(AnswerStatus::Busy, text));
        }
        let mut desk = Desk::new(card, pairs_max).map_err(refused)?;
        self.watch(&mut desk).map_err(refused)?;
        self.desks.push(desk);
        Ok(self.desks.len() - 1)
    }

    fn watch(&self, desk: &mut Desk) -> Result<(), io::Error> {
        let descriptor = desk.completions().as_raw_fd();
        let token = Token(self.first_token + self.desks.len());
        self.registry
            .register(&mut SourceFd(&descriptor), token, Interest::READABLE)
    }

    /// Takes what the cards have done; ends are appended with their connections. `told` has a bit for
    /// each desk of which the poller had news; a reactor that is `awake` looks at all.
    pub(crate) fn take_ends(
        &mut self,
        (told, awake): (u32, bool),
        now_us: u64,
        ends: &mut Vec<(Token, Completion)>,
    ) {
        for (place, desk) in self.desks.iter_mut().enumerate() {
            let is_told = told >> place & 1 == 1;
            if !is_told && !awake && !desk.is_ending() {
                continue;
            }
            if is_told {
                while desk.completions().take_event() {}
                desk.polled_until_us = Some(now_us + POLL_US);
            } else if desk
                .polled_until_us
                .take_if(|until_us| now_us >= *until_us)
                .is_some()
            {
                // Before the look: what ends after it makes the descriptor readable again. A device
                // that has failed ends its connections by their deadlines.
                let _ = desk.completions().arm();
            }
            while let Ok(more) = desk.completions().poll(&mut self.ends) {
                if !self.ends.is_empty()
                    && let Some(until_us) = &mut desk.polled_until_us
                {
                    *until_us = now_us + POLL_US;
                }
                for end in self.ends.drain(..) {
                    ends.extend(desk.owner_of(&end).map(|owner| (owner, end)));
                }
                if !more {
                    break;
                }
            }
            desk.close_ended(now_us / 1000);
        }
    }

    /// Whether a device is being polled: it would not wake a reactor that slept.
    pub(crate) fn are_polled(&self) -> bool {
        self.desks.iter().any(|desk| desk.polled_until_us.is_some())
    }

    /// Whether queue pairs are ending: they are closed by the next looks.
    pub(crate) fn are_ending(&self) -> bool {
        self.desks.iter().any(Desk::is_ending)
    }

    /// Copies a message out of its slot.
    pub(crate) fn read(&mut self, pair: &RemotePair, slot: u64, bytes: u32, out: &mut Vec<u8>) {
        out.clear();
        let message = self.desks[pair.desk].slot(slot);
        out.extend_from_slice(&message[..message.len().min(bytes as usize)]);
    }

    /// Begins what waits on a queue pair, as far as there is room; returns how many requests its card
    /// was given.
    pub(crate) fn post(&mut self, pair: &mut RemotePair) -> io::Result<u64> {
        pair.post(&mut self.desks[pair.desk], &mut self.chain)
    }

    /// Takes what has ended on a queue pair.
    pub(crate) fn take_ended(
        &mut self,
        pair: &mut RemotePair,
        ended: &mut Ended,
    ) -> io::Result<()> {
        pair.take_ended(&mut self.desks[pair.desk], ended)
    }

    /// What opens a block of the arena to the card of a queue pair. The block must be held.
    pub(crate) fn key_of(&self, pair: &RemotePair, address: *const u8) -> io::Result<u32> {
        self.desks[pair.desk].card().key_of(address)
    }

    /// Ends a queue pair.
    pub(crate) fn take_back(&mut self, pair: RemotePair, now_ms: u64) {
        self.desks[pair.desk].take_back(pair, now_ms);
    }
}

/// Connects a queue pair; what it moves at once, bytes, and this side of it.
fn connect(
    pair: &mut QueuePair,
    first_packet: u32,
    peer: &Peer,
    priority: Priority,
) -> Result<(u32, Peer), VerbsError> {
    let (run_bytes_max, own) = (pair.run_bytes_max()?, pair.address()?);
    pair.connect(first_packet, peer, priority)?;
    Ok((run_bytes_max, own))
}

/// A card that does not do what it should is no reason to end a connection: it goes on as it is.
fn refused(error: impl Into<RefusedBy>) -> Denied {
    Denied::new(AnswerStatus::Busy, error.into().0)
}

struct RefusedBy(String);

impl From<VerbsError> for RefusedBy {
    fn from(error: VerbsError) -> Self {
        Self(error.to_string())
    }
}

impl From<io::Error> for RefusedBy {
    fn from(error: io::Error) -> Self {
        Self(format!("an RDMA device cannot be watched: {error}"))
    }
}
