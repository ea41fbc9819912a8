//! One reactor's device contexts, each created when a connection first needs it.

use std::fmt::Display;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use holdfast_verbs::{Chain, Completion, Peer, Priority, QueuePair, VerbsError};
use holdfast_wire::{AnswerStatus, Endpoint};
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};

use super::device::{RdmaDevice, RdmaPath};
use super::device_context::DeviceContext;
use super::limits::{MESSAGE_BYTES, MESSAGES};
use super::pair::{Ended, RdmaPair};
use crate::admission::caller::{Caller, Denied};
use crate::admission::cost::Work;
use crate::admission::scheduler::Quantum;
use crate::rdma::settings::RdmaSettings;

/// The maximum number of RDMA devices that one reactor uses.
pub(crate) const DEVICES_MAX: usize = 8;
/// How long a device is busy-polled after its last completion, in microseconds. This covers a few
/// round trips, so that a small transfer completes without an interrupt.
const POLL_US: u64 = 50;
/// The allowed range of [`Endpoint::ack_timeout`]: 67 ms to 1.1 s. With all retries, the queue pair
/// of an unresponsive caller fails after 0.5 to 7.5 s, which unpins its blocks.
const ACK_TIMEOUT_MIN: u8 = 14;
const ACK_TIMEOUT_MAX: u8 = 18;

/// One reactor's resources on all RDMA devices. Each context is created on first use.
pub(crate) struct DeviceContexts {
    registry: Registry,
    /// The poller token of the first context's completion queue. The others follow it.
    first_token: usize,
    device_contexts: Vec<DeviceContext>,
    chain: Chain,
    completions: Vec<Completion>,
    /// The number of queue pairs opened so far.
    opened: u64,
}

impl DeviceContexts {
    pub(crate) fn new(registry: Registry, first_token: Token) -> Self {
        Self {
            registry,
            first_token: first_token.0,
            device_contexts: Vec::new(),
            chain: Chain::default(),
            completions: Vec::new(),
            opened: 0,
        }
    }

    /// Opens a queue pair for a connection, and returns it with the local endpoint.
    pub(crate) fn open(
        &mut self,
        settings: &RdmaSettings,
        path: &RdmaPath,
        (caller, token): (Caller, Token),
        peer: &Endpoint,
        now_ms: u64,
    ) -> Result<(RdmaPair, Endpoint), Denied> {
        let place = self.place_of(&path.rdma_device, settings.pairs_max)?;
        let device_context = &mut self.device_contexts[place];
        if let Some(text) = device_context.refusal(caller) {
            return Err(Denied::new(AnswerStatus::Busy, text));
        }
        let ack_timeout = peer.ack_timeout.clamp(ACK_TIMEOUT_MIN, ACK_TIMEOUT_MAX);
        let mut pair = device_context
            .open(&path.port, (caller, token), ack_timeout)
            .map_err(refused)?;
        // A random first sequence number makes the NIC reject packets of an earlier connection.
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
                // Close the queue pair, or it would keep counting against the context's limit.
                device_context.take_back(RdmaPair::new(pair, serial, 0), now_ms);
                return Err(refused(error));
            }
        };
        let pair = RdmaPair::new(pair, serial, run_bytes_max);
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

    /// Returns the index of a device's context, which it creates if necessary.
    fn place_of(&mut self, rdma_device: &Arc<RdmaDevice>, pairs_max: u32) -> Result<usize, Denied> {
        let known = |device_context: &DeviceContext| {
            device_context.rdma_device().domain.name() == rdma_device.domain.name()
        };
        if let Some(place) = self.device_contexts.iter().position(known) {
            return Ok(place);
        }
        if self.device_contexts.len() == DEVICES_MAX {
            let text = format!("{DEVICES_MAX} RDMA devices are already in use, which is the limit");
            return Err(Denied::new(AnswerStatus::Busy, text));
        }
        let mut device_context = DeviceContext::new(rdma_device, pairs_max).map_err(refused)?;
        self.watch(&mut device_context)
            .map_err(|error| refused(format!("cannot poll an RDMA device: {error}")))?;
        self.device_contexts.push(device_context);
        Ok(self.device_contexts.len() - 1)
    }

    fn watch(&self, device_context: &mut DeviceContext) -> Result<(), io::Error> {
        let descriptor = device_context.completions().as_raw_fd();
        let token = Token(self.first_token + self.device_contexts.len());
        self.registry
            .register(&mut SourceFd(&descriptor), token, Interest::READABLE)
    }

    /// Polls the devices, and appends each completion with its connection's token. `told` has one
    /// bit for each context that signalled an event. If `awake` is set, all contexts are polled.
    pub(crate) fn take_completions(
        &mut self,
        (told, awake): (u32, bool),
        now_us: u64,
        completions: &mut Vec<(Token, Completion)>,
    ) {
        for (place, device_context) in self.device_contexts.iter_mut().enumerate() {
            let is_told = told >> place & 1 == 1;
            if !is_told && !awake && !device_context.is_ending() {
                continue;
            }
            if is_told {
                while device_context.completions().take_event() {}
                device_context.polled_until_us = Some(now_us + POLL_US);
            } else if device_context
                .polled_until_us
                .take_if(|until_us| now_us >= *until_us)
                .is_some()
            {
                // Arm the interrupt before polling, so that no completion is missed. If the device
                // has failed, the error is ignored and its connections time out.
                let _ = device_context.completions().arm();
            }
            while let Ok(more) = device_context.completions().poll(&mut self.completions) {
                if !self.completions.is_empty()
                    && let Some(until_us) = &mut device_context.polled_until_us
                {
                    *until_us = now_us + POLL_US;
                }
                for end in self.completions.drain(..) {
                    completions.extend(device_context.owner_of(&end).map(|owner| (owner, end)));
                }
                if !more {
                    break;
                }
            }
            device_context.close_ended(now_us / 1000);
        }
    }

    /// Appends the connections that need a turn, because a port of their device has failed.
    pub(crate) fn take_affected(&mut self, tokens: &mut Vec<Token>) {
        for device_context in &mut self.device_contexts {
            device_context.take_affected(tokens);
        }
    }

    /// Fails a queue pair whose port is down, so that its caller need not wait for a timeout.
    pub(crate) fn check_port(&self, pair: &mut RdmaPair) {
        let rdma_device = self.device_contexts[pair.device_context].rdma_device();
        if let Some(why) = rdma_device.failure(pair.port()) {
            pair.fail(why);
        }
    }

    /// Returns whether a device is being busy-polled. It would not wake a sleeping reactor.
    pub(crate) fn are_polled(&self) -> bool {
        self.device_contexts
            .iter()
            .any(|device_context| device_context.polled_until_us.is_some())
    }

    /// Returns whether any queue pair is closing and needs further polls.
    pub(crate) fn are_ending(&self) -> bool {
        self.device_contexts.iter().any(DeviceContext::is_ending)
    }

    /// Copies a message out of its slot.
    pub(crate) fn read(&mut self, pair: &RdmaPair, slot: u64, bytes: u32, out: &mut Vec<u8>) {
        out.clear();
        let message = self.device_contexts[pair.device_context].slot(slot);
        out.extend_from_slice(&message[..message.len().min(bytes as usize)]);
    }

    /// Posts a queue pair's pending work requests as far as they fit, and returns their number.
    pub(crate) fn post(
        &mut self,
        pair: &mut RdmaPair,
        quantum: &Quantum,
        work: &mut Work,
    ) -> io::Result<u64> {
        pair.post(
            &mut self.device_contexts[pair.device_context],
            &mut self.chain,
            quantum,
            work,
        )
    }

    /// Moves the results of a queue pair's completed jobs into `ended`.
    pub(crate) fn take_ended(&mut self, pair: &mut RdmaPair, ended: &mut Ended) -> io::Result<()> {
        pair.take_ended(&mut self.device_contexts[pair.device_context], ended)
    }

    /// Returns the local key of a pinned arena block on the queue pair's device.
    pub(crate) fn key_of(&self, pair: &RdmaPair, address: *const u8) -> io::Result<u32> {
        self.device_contexts[pair.device_context]
            .rdma_device()
            .key_of(address)
    }

    /// Starts closing a queue pair.
    pub(crate) fn take_back(&mut self, pair: RdmaPair, now_ms: u64) {
        self.device_contexts[pair.device_context].take_back(pair, now_ms);
    }
}

/// Connects a queue pair. Returns its maximum transfer size in bytes, and its own address.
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

/// Reports an RDMA error as `Busy`, so that the connection continues over TCP.
fn refused(error: impl Display) -> Denied {
    Denied::new(AnswerStatus::Busy, error.to_string())
}
