use std::io;
use std::ptr::{self, NonNull};
use std::sync::Arc;

use crate::completions::RECEIVE_ID;
use crate::ffi::{Qp, QpInitAttr, RecvWr, Sge, Srq, SrqInitAttr};
use crate::slot_ledger::SlotLedger;
use crate::{Access, Domain, MemoryRegion, VerbsError};

/// Slots of one size into which queue pairs of a thread receive messages: several through a shared
/// receive queue, or a single one on a device without shared receive queues, such as Intel's E810.
///
/// A slot belongs to the device once it is posted, and to the reader of its message from the
/// moment that this has arrived until it is posted again. Slots are added as callers come.
#[derive(Debug)]
pub struct ReceiveQueue {
    queue: Queue,
    domain: Arc<Domain>,
    /// The upper half of the numbers of its slots.
    number: u32,
    slot_bytes: usize,
    /// Slots of one block of memory.
    block_slots: usize,
    blocks: Vec<Block>,
    slots_max: usize,
    ledger: SlotLedger,
}

#[derive(Debug)]
enum Queue {
    Shared(NonNull<Srq>),
    /// The receive queue of one queue pair, once that is created.
    OfPair(Option<NonNull<Qp>>),
}

#[derive(Debug)]
struct Block {
    /// Dropped first: the device lets go of the memory before it is freed.
    region: MemoryRegion,
    memory: Box<[u8]>,
}

// SAFETY: one thread at a time uses it, which need not be the one that made it.
unsafe impl Send for ReceiveQueue {}

impl ReceiveQueue {
    /// A queue for at most `slots_max` slots, added `block_slots` at a time; there are none yet.
    /// `number`, below 2^31, tells its slots from those of others with the same completion queue.
    ///
    /// # Errors
    /// [`VerbsError::Call`].
    pub fn new(
        domain: &Arc<Domain>,
        number: u32,
        slot_bytes: usize,
        block_slots: usize,
        slots_max: u32,
    ) -> Result<Self, VerbsError> {
        let device = &domain.device;
        let queue = if device.limits.shared_receives_max.is_some() {
            let mut attributes = SrqInitAttr {
                srq_context: ptr::null_mut(),
                max_wr: slots_max,
                max_sge: 1,
                srq_limit: 0,
            };
            // SAFETY: an open domain, and a structure of this frame.
            let queue =
                unsafe { (device.library.ibv_create_srq)(domain.pd.as_ptr(), &raw mut attributes) };
            Queue::Shared(device.checked("ibv_create_srq", queue)?)
        } else {
            Queue::OfPair(None)
        };
        Ok(Self {
            queue,
            domain: Arc::clone(domain),
            number,
            slot_bytes,
            block_slots,
            blocks: Vec::new(),
            slots_max: slots_max as usize,
            ledger: SlotLedger::default(),
        })
    }

    /// The number of the queue that a slot belongs to.
    #[must_use]
    pub fn number_of(slot: u64) -> u32 {
        (slot >> 32) as u32
    }

    /// Slots that there are.
    #[must_use]
    pub fn slots(&self) -> usize {
        self.blocks.len() * self.block_slots
    }

    /// Slots that can still receive a message: all but those that closed queue pairs have lost.
    #[must_use]
    pub fn usable_slots(&self) -> usize {
        self.slots().saturating_sub(self.ledger.lost())
    }

    /// The usable slots that there would be if the queue grew to its limit.
    #[must_use]
    pub fn usable_slots_max(&self) -> usize {
        self.slots_max.saturating_sub(self.ledger.lost())
    }

    /// Records that the device has reported a slot, with or without a message.
    pub fn note_completed(&mut self, slot: u64) {
        self.ledger.note_completed(slot as u32 as usize);
    }

    /// Records that one of its queue pairs was destroyed.
    pub fn note_pair_closed(&mut self) {
        self.ledger.note_pair_closed();
    }

    /// Adds one block of slots; false when there are as many as there may be.
    ///
    /// # Errors
    /// [`VerbsError::LockedMemory`], [`VerbsError::Call`].
    pub fn grow(&mut self) -> Result<bool, VerbsError> {
        let first = self.slots();
        if first + self.block_slots > self.slots_max {
            return Ok(false);
        }
        let mut memory = vec![0; self.block_slots * self.slot_bytes].into_boxed_slice();
        // SAFETY: the memory is freed after the region; its bytes are looked at only between the
        // arrival of a message and the next post.
        let region = unsafe {
            let address = memory.as_mut_ptr();
            self.domain.register(address, memory.len(), Access::Local)?
        };
        self.blocks.push(Block { region, memory });
        for slot in first..first + self.block_slots {
            self.post(u64::from(self.number) << 32 | slot as u64)
                .map_err(|source| VerbsError::Call {
                    call: "posting a receive",
                    device: self.domain.name().to_owned(),
                    source,
                })?;
        }
        Ok(true)
    }

    /// Gives a slot to the device for the next message.
    ///
    /// # Errors
    /// The device has failed.
    pub fn post(&mut self, slot: u64) -> io::Result<()> {
        let (address, key) = self.place(slot);
        let mut piece = Sge {
            addr: address as u64,
            length: self.slot_bytes as u32,
            lkey: key,
        };
        let mut request = RecvWr {
            wr_id: slot | RECEIVE_ID,
            next: ptr::null_mut(),
            sg_list: &raw mut piece,
            num_sge: 1,
        };
        let mut refused = ptr::null_mut();
        // SAFETY: a queue that this value owns, or a queue pair that is alive by the contract of
        // `QueuePair::new`. The driver copies the request before it returns, and the memory stays
        // for as long as the queue.
        let result = unsafe {
            match self.queue {
                Queue::Shared(queue) => {
                    let post = (*queue.as_ref().context).ops.post_srq_recv;
                    post(queue.as_ptr(), &raw mut request, &raw mut refused)
                }
                Queue::OfPair(pair) => {
                    let pair = pair.expect("slots are added after the queue pair is created");
                    let post = (*pair.as_ref().context).ops.post_recv;
                    post(pair.as_ptr(), &raw mut request, &raw mut refused)
                }
            }
        };
        if result != 0 {
            return Err(io::Error::from_raw_os_error(result.abs()));
        }
        self.ledger.note_posted(slot as u32 as usize);
        Ok(())
    }

    /// First byte of a slot, and the key that opens it to work of this domain.
    ///
    /// # Panics
    /// When there is no such slot.
    #[must_use]
    pub fn place(&mut self, slot: u64) -> (*mut u8, u32) {
        let slot = slot as u32 as usize;
        let block = &mut self.blocks[slot / self.block_slots];
        let at = slot % self.block_slots * self.slot_bytes;
        (block.memory[at..].as_mut_ptr(), block.region.local_key())
    }

    /// The bytes of a slot.
    ///
    /// # Panics
    /// When there is no such slot.
    #[must_use]
    pub fn bytes(&mut self, slot: u64) -> &mut [u8] {
        let slot = slot as u32 as usize;
        let at = slot % self.block_slots * self.slot_bytes;
        &mut self.blocks[slot / self.block_slots].memory[at..at + self.slot_bytes]
    }

    /// Makes a queue pair that is created with `attributes` receive into these slots.
    pub(crate) fn configure(&self, attributes: &mut QpInitAttr) {
        match self.queue {
            Queue::Shared(queue) => attributes.srq = queue.as_ptr(),
            Queue::OfPair(_) => {
                attributes.cap.max_recv_wr = self.slots_max as u32;
                attributes.cap.max_recv_sge = 1;
            }
        }
    }

    /// Records the queue pair to which slots are posted if this queue is not shared.
    pub(crate) fn attach(&mut self, pair: NonNull<Qp>) {
        if let Queue::OfPair(place) = &mut self.queue {
            assert!(place.replace(pair).is_none(), "this queue is not shared");
        }
    }
}

impl Drop for ReceiveQueue {
    fn drop(&mut self) {
        if let Queue::Shared(queue) = self.queue {
            // SAFETY: queue pairs that use it are gone: whoever owns both drops them first.
            unsafe { (self.domain.device.library.ibv_destroy_srq)(queue.as_ptr()) };
        }
    }
}
