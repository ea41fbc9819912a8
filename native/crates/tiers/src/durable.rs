use std::sync::Arc;

use holdfast_engine::{BlockId, Millis, PutKey, Reservation, SpaceSpec, StoredBlock, WriteSlot};
use holdfast_flash::{Append, AppendDone, AppendFailure, AppendRefused, Appended, Durability};
use holdfast_qos::Flow;
use parking_lot::Mutex;
use thiserror::Error;

use crate::flash_tier::FlashTier;
use crate::{ReservedBlock, TieredStore};

/// The reason why a durable write did not succeed.
#[derive(Debug, Error, Clone, Copy, PartialEq, Eq)]
pub enum NotDurable {
    /// There is no flash below memory.
    #[error("this node has no flash; configure one, or use another node")]
    NoFlash,
    /// The flash store refused the block.
    #[error(transparent)]
    Refused(#[from] AppendRefused),
    /// The write did not reach stable storage, or its outcome is unknown.
    #[error(transparent)]
    Failed(#[from] AppendFailure),
    /// A block of this id is being written by another put.
    #[error("the block is being written by another put; try again")]
    Busy,
}

impl NotDurable {
    /// Returns whether the block may be on the disk despite the error.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        use AppendFailure::{Deleted, NoSpace, SpaceDropped};
        !matches!(self, Self::Failed(Deleted | NoSpace | SpaceDropped))
            && matches!(self, Self::Failed(_))
    }

    /// Whether the room for durable blocks is used up.
    #[must_use]
    pub fn is_full(&self) -> bool {
        use AppendRefused::{DurableFull, IndexFull};
        matches!(
            self,
            Self::Refused(DurableFull { .. } | IndexFull { .. })
                | Self::Failed(AppendFailure::NoSpace)
        )
    }

    /// Returns whether a retry may succeed soon, because the cause is a racing write or an
    /// unavailable disk.
    #[must_use]
    pub fn is_passing(&self) -> bool {
        use AppendRefused::{Failed, Stopped, Superseded, Unresponsive};
        matches!(
            self,
            Self::Busy
                | Self::NoFlash
                | Self::Failed(AppendFailure::Deleted)
                | Self::Refused(Superseded | Unresponsive | Stopped | Failed)
        )
    }
}

/// A callback that runs once per block, with its index in the call. `Ok` means that the block is
/// synced and readable. It may run on any thread, must be quick, and must not call the store.
pub type DurableDone = Arc<dyn Fn(u32, Result<(), NotDurable>) + Send + Sync>;

/// The most blocks passed to the flash store in one call, which holds that store's lock.
const GROUP_BLOCKS_MAX: usize = 1024;

/// A block's index in the call, the block, and its checksum.
type Numbered = (u32, ReservedBlock, u32);

/// A block in memory that stays invisible until it is synced to flash.
struct Filled {
    /// The reserved slot. It is taken out only when the flash store has finished with the block.
    slot: Mutex<Option<WriteSlot>>,
    /// The address and length of the block's bytes, which are valid while `slot` holds the slot.
    bytes: (*const u8, usize),
    crc: u32,
    write_id: u32,
}

impl Filled {
    fn new(mut reserved: ReservedBlock, crc: u32) -> Self {
        let slice = reserved.slot.as_mut_slice();
        Self {
            bytes: (slice.as_ptr(), slice.len()),
            slot: Mutex::new(Some(reserved.slot)),
            crc,
            write_id: reserved.name.write_id,
        }
    }
}

// SAFETY: Only the raw pointer is not `Send`. It points into the arena, which every thread may
// read.
unsafe impl Send for Filled {}
// SAFETY: Shared access only reads through the pointer, and nothing writes the slot after `new`.
unsafe impl Sync for Filled {}

/// The view of a filled block that the flash store writes from.
struct Source(Arc<Filled>);

impl StoredBlock for Source {
    fn as_slice(&self) -> &[u8] {
        let (start, bytes) = self.0.bytes;
        // SAFETY: `Filled` keeps the slot reserved, and nothing writes to it. The slot is taken out
        // only after the flash store has dropped this `Source`, on a refusal or before the
        // completion callback.
        unsafe { std::slice::from_raw_parts(start, bytes) }
    }

    fn crc(&self) -> u32 {
        self.0.crc
    }

    fn write_id(&self) -> u32 {
        self.0.write_id
    }
}

impl TieredStore {
    /// Returns how many more durable blocks of a space callers may put, and the refusal that the
    /// next would get.
    #[must_use]
    pub fn durable_capacity(&self, spec: &SpaceSpec) -> (u64, NotDurable) {
        self.tier().map_or((0, NotDurable::NoFlash), |tier| {
            let (blocks, reason) = tier.flash.durable_capacity(spec);
            (blocks, reason.into())
        })
    }

    /// Works like [`TieredStore::reserve`] for [`TieredStore::commit_durable`]. A block that is
    /// only in memory does not count as present, and must be written again. A delete cancels an
    /// unfinished write.
    ///
    /// # Errors
    /// The node has no flash.
    pub fn reserve_durable(
        &self,
        spec: &SpaceSpec,
        writes: &[PutKey],
        write_id: u32,
        now: Millis,
        out: &mut Vec<Reservation<ReservedBlock>>,
    ) -> Result<(), NotDurable> {
        out.clear();
        let tier = self.tier().ok_or(NotDurable::NoFlash)?;
        let ids: Vec<BlockId> = writes.iter().map(|write| write.id).collect();
        let found = tier.lookup(spec.space, &ids, now, false);
        let lacking = ids.iter().zip(found).filter(|(_, found)| found.is_none());
        let lacking: Vec<BlockId> = lacking.map(|(id, _)| *id).collect();
        // Use `forget`, not `delete`. A delete would also cancel other callers' writes in progress,
        // and they would conclude that a client had deleted their blocks.
        self.memory().forget(spec.space, &lacking);
        // Reserve the blocks as copies, because a delete cancels only those. An ordinary put would
        // still commit its block to memory after the delete has removed it from flash.
        self.reserve_copies(spec, writes, write_id, 0, now, out);
        Ok(())
    }

    /// Writes blocks to flash within the flow's fair share of the disk, and makes each visible only
    /// once it is synced. `done` is called for each block.
    ///
    /// # Panics
    /// Panics if a reservation belongs to another store.
    pub fn commit_durable(
        &self,
        flow: Flow,
        reservations: impl IntoIterator<Item = (ReservedBlock, u32)>,
        now: Millis,
        done: &DurableDone,
    ) {
        let Some(tier) = self.tier() else {
            for (key, _) in (0..).zip(reservations) {
                done(key, Err(NotDurable::NoFlash));
            }
            return;
        };
        let reservations = (0..)
            .zip(reservations)
            .map(|(key, (reserved, crc))| (key, reserved, crc));
        let mut reservations = reservations.peekable();
        while let Some((_, first, _)) = reservations.peek() {
            let spec = first.name.spec;
            let same = |(_, reserved, _): &Numbered| reserved.name.spec == spec;
            let group = std::iter::from_fn(|| reservations.next_if(same));
            let group = group.take(GROUP_BLOCKS_MAX).collect();
            for (key, result) in tier.write_durable(flow, &spec, group, now, done) {
                done(key, result);
            }
        }
    }
}

impl FlashTier {
    /// Passes blocks of one space to the flash store together, so that they share writes and a
    /// sync. Returns the results that are known immediately.
    fn write_durable(
        &self,
        flow: Flow,
        spec: &SpaceSpec,
        group: Vec<Numbered>,
        now: Millis,
        done: &DurableDone,
    ) -> Vec<(u32, Result<(), NotDurable>)> {
        let at = self.time(now);
        let mut known = Vec::new();
        let (mut filled, mut blocks) = (Vec::new(), Vec::new());
        // This lock orders the write against deletes. An earlier delete has cancelled the slot,
        // which is checked below. A later delete finds the block on flash.
        let order = self.order.lock();
        for (key, reserved, crc) in group {
            if !reserved.slot.is_wanted() {
                known.push((key, Err(AppendFailure::Deleted.into())));
                continue;
            }
            let (name, stamp, is_repair) = (reserved.name, reserved.stamp, reserved.is_repair);
            let block = Arc::new(Filled::new(reserved, crc));
            blocks.push(Append {
                tag: filled.len() as u64,
                key: name.key,
                age_ms: now.saturating_sub(name.born),
                stamp,
                is_repair,
                flow,
                block: Box::new(Source(Arc::clone(&block))),
            });
            filled.push((key, block));
        }
        let filled = Arc::new(filled);
        let (told, written) = (Arc::clone(done), Arc::clone(&filled));
        let written: AppendDone = Arc::new(move |tag: u64, result: Result<(), AppendFailure>| {
            let (key, block) = &written[tag as usize];
            let slot = block.slot.lock().take();
            if let Some(slot) = slot.filter(|_| result.is_ok()) {
                // The commit fails if the block was just deleted, which does not change the write's
                // result.
                slot.commit(block.crc);
            }
            told(*key, result.map_err(NotDurable::from));
        });
        let mut out = Vec::new();
        let flash = &self.flash;
        flash.append(spec, Durability::Durable, blocks, at, &written, &mut out);
        drop(order);
        for ((key, block), appended) in filled.iter().zip(out) {
            let result = match appended {
                Appended::Queued => continue,
                // Another write was faster, and its block may have other bytes or an older stamp.
                Appended::Present | Appended::Busy => Err(NotDurable::Busy),
                Appended::Refused(reason) => Err(reason.into()),
            };
            // Free the slot now, because the queued blocks keep the whole list alive.
            drop(block.slot.lock().take());
            known.push((*key, result));
        }
        known
    }
}
