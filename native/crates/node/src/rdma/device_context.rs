//! One reactor's resources on one RDMA device: shared receive queues and a completion queue.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use holdfast_verbs::{
    Completion, CompletionQueue, Done, Port, QueuePair, QueuePairSettings, ReceiveQueue, VerbsError,
};
use mio::Token;

use super::device::RdmaDevice;
use super::pair::{Leftover, RdmaPair};
use super::shares::Shares;
use crate::connection::session::Caller;

/// Messages that one caller may have unanswered.
pub(crate) const MESSAGES: u32 = 16;
/// Receive slots for each caller. One that has its answer may send the next message
/// before this side knows that the answer has arrived, and has its slot back.
pub(super) const SLOTS: u32 = 2 * MESSAGES;
/// Bytes of the largest message.
pub(crate) const MESSAGE_BYTES: u32 = 16 << 10;
/// Work that one queue pair may have under way.
pub(super) const WORK_MAX: u32 = 128;
/// Pieces of the arena in one work: their list is no larger than an answer that is taken at once.
const PIECES_MAX: u32 = 16;
/// How long a device may take to tell the end of what a failed queue pair had under way. Closing
/// the queue pair ends it in any case.
const LEFTOVER_MS_MAX: u64 = 5_000;
/// How long it has in any case, to give back the slot of a message that had half arrived.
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
    /// Until when it is polled, monotonic microseconds; `None` while its device interrupts instead.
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

    /// Why one more queue pair does not fit, if so. Those that are ending have their places still.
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

    /// A queue pair for a connection, with slots for as many messages as its caller may send.
    /// `timeout`: as [`QueuePairSettings::timeout`].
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

    /// Takes a queue pair back whose connection has ended. What its work holds is kept until the
    /// NIC has let go of it, and the next look has found the messages that came before.
    pub(super) fn take_back(&mut self, pair: RdmaPair, now_ms: u64) {
        let number = pair.number();
        self.owners.remove(&number);
        let leftover = pair.end(now_ms + LEFTOVER_MS_MIN..now_ms + LEFTOVER_MS_MAX);
        self.leftovers.insert(number, leftover);
    }

    /// Whether queue pairs are ending.
    pub(super) fn is_ending(&self) -> bool {
        !self.leftovers.is_empty()
    }

    /// Closes queue pairs that have ended, after a look at what has been done.
    pub(super) fn close_ended(&mut self, now_ms: u64) {
        let ended = |_: &u32, leftover: &mut Leftover| leftover.has_ended(now_ms);
        let ended: Vec<(u32, Leftover)> = self.leftovers.extract_if(ended).collect();
        for (number, leftover) in ended {
            let slots = leftover.into_slots();
            // First, so that no slot is posted to the queue pair that was just closed.
            self.shares.forget(number);
            for slot in slots {
                // A device that takes no slots has failed, and tells no messages either.
                let _ = self.give_back(slot);
            }
        }
    }

    /// The connection that an end belongs to. One of a queue pair that has ended is dealt with
    /// here.
    pub(super) fn owner_of(&mut self, completion: &Completion) -> Option<Token> {
        let owner = self.owners.get(&completion.queue_pair).copied();
        if matches!(completion.done, Done::Received(_) | Done::NotReceived(_))
            && let Some(receives) = self.shares.receives_of(completion.id)
        {
            receives.note_completed(completion.id);
        }
        match completion.done {
            // A failed queue pair with its own receive queue would flush the slot again at once.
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

    /// The bytes of a slot.
    pub(super) fn slot(&mut self, slot: u64) -> &mut [u8] {
        self.receives_of(slot).bytes(slot)
    }

    /// Where a slot lies, for the NIC.
    pub(super) fn place(&mut self, slot: u64) -> (*const u8, u32) {
        let (address, key) = self.receives_of(slot).place(slot);
        (address.cast_const(), key)
    }

    /// Gives a slot back for the next message.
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
