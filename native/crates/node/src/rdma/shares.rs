//! One shared receive queue for each tenant, so that no tenant can starve another.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use holdfast_verbs::{Domain, QueuePair, ReceiveQueue, VerbsError};

use super::limits::{MESSAGE_BYTES, SLOTS};
use crate::admission::caller::Caller;

/// The extra shared receive queues that a tenant may have. A queue can lose slots when a queue pair
/// closes. A spare replaces one that has lost too many, which remains until it is unused.
const SPARE_QUEUES: u32 = 1;

/// The receive queues of one device context. Tenants never share a queue: the NIC fills slots
/// before the node can count them, so one tenant could exhaust the slots of another. On a device
/// without shared receive queues, each queue pair has its own queue.
pub(super) struct Shares {
    domain: Arc<Domain>,
    /// The maximum number of queue pairs per tenant.
    pairs_max: u32,
    /// The receive queues with their owners, by queue number.
    shares: HashMap<u32, Share>,
    last_number: u32,
}

struct Share {
    caller: Caller,
    receives: ReceiveQueue,
    /// The numbers of the queue pairs that use this receive queue, including closing ones.
    pairs: HashSet<u32>,
}

impl Share {
    /// Returns the number of slots that this queue needs to serve one more queue pair.
    fn slots_wanted(&self) -> usize {
        (self.pairs.len() + 1) * SLOTS as usize
    }

    fn has_room(&self) -> bool {
        self.slots_wanted() <= self.receives.usable_slots_max()
    }
}

impl Shares {
    pub(super) fn new(domain: &Arc<Domain>, pairs_max: u32) -> Self {
        Self {
            domain: Arc::clone(domain),
            pairs_max,
            shares: HashMap::new(),
            last_number: 0,
        }
    }

    /// Whether the queue pairs of a tenant share one receive queue.
    pub(super) fn are_shared(&self) -> bool {
        self.domain.limits().shared_receives_max.is_some()
    }

    pub(super) fn pairs_max(&self) -> usize {
        self.pairs_max as usize
    }

    pub(super) fn pairs_of(&self, caller: Caller) -> usize {
        self.shares_of(caller).map(|(_, it)| it.pairs.len()).sum()
    }

    /// Whether the caller's queues have lost too many slots to serve another queue pair, and the
    /// caller may not have a further queue.
    pub(super) fn is_out_of_slots(&self, caller: Caller) -> bool {
        self.are_shared()
            && self.number_with_room(caller).is_none()
            && self.shares_of(caller).count() as u32
                >= self.pairs_max.div_ceil(self.pairs_per_queue()) + SPARE_QUEUES
    }

    /// Returns how many queue pairs one receive queue serves: about 1,000 on common devices.
    fn pairs_per_queue(&self) -> u32 {
        let slots_max = self.domain.limits().shared_receives_max.unwrap_or(SLOTS);
        (slots_max / SLOTS).clamp(1, self.pairs_max)
    }

    /// Calls `create` to make a queue pair on the caller's receive queue, and adds slots for it.
    pub(super) fn open(
        &mut self,
        caller: Caller,
        create: impl FnOnce(&mut ReceiveQueue) -> Result<QueuePair, VerbsError>,
    ) -> Result<QueuePair, VerbsError> {
        let number = match self.number_with_room(caller) {
            Some(number) if self.are_shared() => number,
            _ => self.add(caller)?,
        };
        let share = self.shares.get_mut(&number).expect("found or added");
        let opened = create(&mut share.receives).and_then(|pair| {
            let slots = share.slots_wanted();
            while share.receives.usable_slots() < slots && share.receives.grow()? {}
            share.pairs.insert(pair.number());
            Ok(pair)
        });
        if share.pairs.is_empty() {
            self.shares.remove(&number);
        }
        opened
    }

    /// The receive queue of a slot, unless it is gone.
    pub(super) fn receives_of(&mut self, slot: u64) -> Option<&mut ReceiveQueue> {
        let share = self.shares.get_mut(&ReceiveQueue::number_of(slot))?;
        Some(&mut share.receives)
    }

    /// Removes a closed queue pair, and frees its receive queue if no other queue pair uses it.
    pub(super) fn forget(&mut self, pair: u32) {
        self.shares.retain(|_, share| {
            if share.pairs.remove(&pair) {
                share.receives.note_pair_closed();
            }
            !share.pairs.is_empty()
        });
    }

    fn shares_of(&self, caller: Caller) -> impl Iterator<Item = (&u32, &Share)> {
        self.shares.iter().filter(move |it| it.1.caller == caller)
    }

    /// Picks, among the caller's queues with room, the one that has lost the fewest slots. The
    /// others thus get no new queue pairs, and are eventually freed.
    fn number_with_room(&self, caller: Caller) -> Option<u32> {
        let with_room = self.shares_of(caller).filter(|(_, it)| it.has_room());
        let best = with_room.max_by_key(|(number, it)| (it.receives.usable_slots_max(), **number));
        best.map(|(number, _)| *number)
    }

    fn add(&mut self, caller: Caller) -> Result<u32, VerbsError> {
        // Avoid recently freed numbers, because completions for their slots may still arrive.
        let number = loop {
            self.last_number = (self.last_number + 1) % (1 << 31);
            if !self.shares.contains_key(&self.last_number) {
                break self.last_number;
            }
        };
        let (bytes, block) = (MESSAGE_BYTES as usize, SLOTS as usize);
        let pairs = self.pairs_per_queue();
        let receives = ReceiveQueue::new(&self.domain, number, bytes, block, pairs * SLOTS)?;
        self.shares.insert(
            number,
            Share {
                caller,
                receives,
                pairs: HashSet::new(),
            },
        );
        Ok(number)
    }
}
