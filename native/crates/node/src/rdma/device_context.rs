//! One reactor's resources on one RDMA device: shared receive queues and a completion queue.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_verbs::{
    Completion, CompletionQueue, Done, Port, QueuePair, QueuePairSettings, ReceiveQueue, VerbsError,
};
use mio::Token;

use super::device::RdmaDevice;
use super::limits::{SLOTS, WORK_MAX};
use super::pair::{Leftover, RdmaPair};
use super::shares::Shares;
use crate::admission::caller::Caller;

/// The most scatter/gather entries per work request. They take no more room than an inline send.
const PIECES_MAX: u32 = 16;
/// The longest wait for the completions of a failed queue pair's outstanding work requests. After
/// that the queue pair is destroyed, which cancels them.
const LEFTOVER_MS_MAX: u64 = 5_000;
/// The shortest wait before a failed queue pair is destroyed. It gives the device time to return
/// the slot of a half-received message.
const LEFTOVER_MS_MIN: u64 = 10;

/// One reactor's queues on one RDMA device.
///
/// Fields are dropped in order: queue pairs before what they use.
pub(crate) struct DeviceContext {
    leftovers: HashMap<u32, Leftover>,
    shares: Shares,
    completions: CompletionQueue,
    rdma_device: Arc<RdmaDevice>,
    owners: HashMap<u32, Token>,
    pairs_max: usize,
    /// The number of the device's port failures that the connections have been woken for.
    failures_seen: usize,
    /// The end of busy polling, in monotonic microseconds, or `None` in interrupt mode.
    pub(super) polled_until_us: Option<u64>,
}

impl DeviceContext {
    pub(super) fn new(rdma_device: &Arc<RdmaDevice>, pairs_max: u32) -> Result<Self, VerbsError> {
        let limits = rdma_device.domain.limits();
        let work_max = WORK_MAX.min(limits.work_max);
        let pairs_max = pairs_max
            .min(limits.completions_max / (work_max + SLOTS))
            .max(1);
        let entries = pairs_max * (work_max + SLOTS);
        Ok(Self {
            leftovers: HashMap::new(),
            shares: Shares::new(
                &rdma_device.domain,
                (pairs_max - pairs_max.div_ceil(16)).max(1),
            ),
            completions: CompletionQueue::new(&rdma_device.domain, entries)?,
            rdma_device: Arc::clone(rdma_device),
            owners: HashMap::new(),
            pairs_max: pairs_max as usize,
            failures_seen: 0,
            polled_until_us: None,
        })
    }

    pub(super) fn rdma_device(&self) -> &Arc<RdmaDevice> {
        &self.rdma_device
    }

    pub(super) fn completions(&mut self) -> &mut CompletionQueue {
        &mut self.completions
    }

    pub(super) fn pieces_max(&self) -> u32 {
        PIECES_MAX.min(self.rdma_device.domain.limits().pieces_max)
    }

    /// Returns why `caller` cannot open another queue pair, if so. Closing ones still count.
    pub(super) fn refusal(&self, caller: Caller) -> Option<&'static str> {
        if self.shares.pairs_of(caller) >= self.shares.pairs_max() {
            return Some(
                "a tenant may use at most 15/16 of the node's queue pairs (rdma.pairs_max)",
            );
        }
        if self.shares.is_out_of_slots(caller) {
            return Some(
                "the tenant's receive queues have lost slots to failed queue pairs; they are \
                 replaced when its older connections close",
            );
        }
        let is_full = self.owners.len() + self.leftovers.len() >= self.pairs_max;
        is_full.then_some("the node has reached its limit on queue pairs (rdma.pairs_max)")
    }

    /// Opens a queue pair for a connection, with receive slots for the caller's messages. For
    /// `timeout`, see [`QueuePairSettings::timeout`].
    pub(super) fn open(
        &mut self,
        port: &Port,
        (caller, token): (Caller, Token),
        timeout: u8,
    ) -> Result<QueuePair, VerbsError> {
        let settings = QueuePairSettings {
            work_max: WORK_MAX.min(self.rdma_device.domain.limits().work_max),
            pieces_max: self.pieces_max(),
            timeout,
        };
        let (domain, completions) = (&self.rdma_device.domain, &self.completions);
        let pair = self.shares.open(caller, |receives| {
            // SAFETY: queue pairs are dropped before this reactor's queues, and a receive queue
            // that is not shared is dropped right after its queue pair.
            unsafe { QueuePair::new(domain, completions, receives, port, settings) }
        })?;
        self.owners.insert(pair.number(), token);
        Ok(pair)
    }

    /// Starts closing a connection's queue pair. The memory of its work requests is kept until the
    /// NIC has completed them and a later poll has collected the pending messages.
    pub(super) fn take_back(&mut self, pair: RdmaPair, now_ms: u64) {
        let number = pair.number();
        self.owners.remove(&number);
        let leftover = pair.end(now_ms + LEFTOVER_MS_MIN..now_ms + LEFTOVER_MS_MAX);
        self.leftovers.insert(number, leftover);
    }

    /// Appends the connections that have a queue pair here, if a port has failed since the last
    /// call.
    pub(super) fn take_affected(&mut self, tokens: &mut Vec<Token>) {
        let failures = self.rdma_device.failures.load(Ordering::Acquire);
        if std::mem::replace(&mut self.failures_seen, failures) != failures {
            tokens.extend(self.owners.values());
        }
    }

    pub(super) fn is_ending(&self) -> bool {
        !self.leftovers.is_empty()
    }

    /// Destroys the closing queue pairs that are finished. Call it after polling for completions.
    pub(super) fn close_ended(&mut self, now_ms: u64) {
        let ended = |_: &u32, leftover: &mut Leftover| leftover.has_ended(now_ms);
        let ended: Vec<(u32, Leftover)> = self.leftovers.extract_if(ended).collect();
        for (number, leftover) in ended {
            let slots = leftover.into_slots();
            // Forget the queue pair first, so that no slot is reposted to it.
            self.shares.forget(number);
            for slot in slots {
                // Reposting fails only on a failed device, which delivers no more messages anyway.
                let _ = self.give_back(slot);
            }
        }
    }

    /// Returns the connection that a completion belongs to. If its queue pair is closing, the
    /// completion is handled here and `None` is returned.
    pub(super) fn owner_of(&mut self, completion: &Completion) -> Option<Token> {
        let owner = self.owners.get(&completion.queue_pair).copied();
        if matches!(completion.done, Done::Received(_) | Done::NotReceived(_))
            && let Some(receives) = self.shares.receives_of(completion.id)
        {
            receives.note_completed(completion.id);
        }
        match completion.done {
            // Do not repost: the failed queue pair owns this queue, and would flush the slot again.
            Done::NotReceived(_) if !self.shares.are_shared() => {}
            Done::NotReceived(_) => {
                let _ = self.give_back(completion.id);
            }
            Done::Received(_) if owner.is_none() => {
                let _ = self.give_back(completion.id);
            }
            Done::Received(_) => {}
            Done::Work | Done::Dropped | Done::Failed(_) => {
                if let Some(leftover) = self.leftovers.get_mut(&completion.queue_pair) {
                    leftover.note_end(completion.id);
                }
            }
        }
        owner
    }

    /// Returns the buffer of a receive slot.
    pub(super) fn slot(&mut self, slot: u64) -> &mut [u8] {
        self.receives_of(slot).bytes(slot)
    }

    /// Returns the address and local key of a receive slot.
    pub(super) fn place(&mut self, slot: u64) -> (*const u8, u32) {
        let (address, key) = self.receives_of(slot).place(slot);
        (address.cast_const(), key)
    }

    /// Reposts a receive slot for the next message.
    pub(super) fn give_back(&mut self, slot: u64) -> io::Result<()> {
        self.shares
            .receives_of(slot)
            .map_or(Ok(()), |it| it.post(slot))
    }

    fn receives_of(&mut self, slot: u64) -> &mut ReceiveQueue {
        self.shares
            .receives_of(slot)
            .expect("a queue pair keeps its tenant's slots")
    }
}
