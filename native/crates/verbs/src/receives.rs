use std::io;
use std::ptr::{self, NonNull};
use std::sync::Arc;

use crate::completions::RECEIVE_ID;
use crate::ffi::{Qp, QpInitAttr, RecvWr, Sge, Srq, SrqInitAttr};
use crate::slot_ledger::SlotLedger;
use crate::{Access, Domain, MemoryRegion, VerbsError};

/// Equally sized buffers (slots) for incoming messages. Several queue pairs of one thread share the
/// queue, except on devices without shared receive queues, such as Intel's E810.
///
/// The device owns a slot while it is posted. The reader owns it from the arrival of its message
/// until it is posted again. Slots are added as more queue pairs are opened.
#[derive(Debug)]
pub struct ReceiveQueue {
    queue: Queue,
    domain: Arc<Domain>,
    /// The queue's number, which forms the upper 32 bits of its slot ids.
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
    /// Declared first, so that the memory is deregistered before it is freed.
    region: MemoryRegion,
    memory: Box<[u8]>,
}

// SAFETY: only one thread uses it at a time, and libibverbs does not tie it to a thread.
unsafe impl Send for ReceiveQueue {}

impl ReceiveQueue {
    /// Creates an empty queue that can grow to `slots_max` slots, `block_slots` at a time. `number`
    /// must be below 2^31, and unique among the queues that share a completion queue.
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

    /// Returns the number of allocated slots.
    #[must_use]
    pub fn slots(&self) -> usize {
        self.blocks.len() * self.block_slots
    }

    /// Returns the number of slots, without those that were lost when queue pairs closed.
    #[must_use]
    pub fn usable_slots(&self) -> usize {
        self.slots().saturating_sub(self.ledger.lost())
    }

    /// The usable slots that there would be if the queue grew to its limit.
    #[must_use]
    pub fn usable_slots_max(&self) -> usize {
        self.slots_max.saturating_sub(self.ledger.lost())
    }

    /// Records that the device has reported a completion for a slot, with or without a message.
    pub fn note_completed(&mut self, slot: u64) {
        self.ledger.note_completed(slot as u32 as usize);
    }

    /// Records that one of its queue pairs was destroyed.
    pub fn note_pair_closed(&mut self) {
        self.ledger.note_pair_closed();
    }

    /// Allocates and posts one more block of slots. Returns false if the queue is at its limit.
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

    /// Returns the address and the local key of a slot.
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
