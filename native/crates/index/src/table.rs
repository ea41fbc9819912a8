use std::io;
use std::slice;

use crate::bucket::{BUCKET_ENTRIES, Bucket};
use crate::memory::{AnonymousMap, prefetch};

/// The table starts to grow when this percentage of its entries is in use.
const LOAD_PERCENT_MAX: u64 = 95;
const BUCKETS_MIN: u32 = 64;
/// Each growth adds 1/N of the table's size.
const GROWTH_PARTS: u32 = 16;
/// The number of old buckets that each insertion migrates while the table grows. Migration takes
/// 0.5 insertions per old bucket, so it ends before the next growth is due, which takes about 0.8
/// (14 entries x 0.95 / 16).
const BUCKETS_CARRIED: u32 = 2;
/// An insertion fails after it has displaced this many entries.
const MOVES_MAX: u32 = 500;

/// The number of a block's record, which is below [`SLOTS_MAX`].
pub type Slot = u32;

/// The number of distinct slots that a table can store, because an entry has 28 bits for one.
pub const SLOTS_MAX: u64 = 1 << 28;

/// Gives the table the hash of a slot's id when it must move that entry.
pub trait SlotHashes {
    /// Hash of the id in the slot.
    fn hash_of(&self, slot: Slot) -> u64;
    /// Prefetches the memory that `hash_of(slot)` will read.
    fn prefetch(&self, slot: Slot);
}

/// The two buckets in which an id can be stored, and the tag that marks it there.
#[derive(Debug, Clone, Copy)]
pub struct Probe {
    first: u32,
    second: u32,
    tag: u8,
}

/// A cuckoo hash table whose buckets are one cache line each. Every entry has two possible buckets.
///
/// The table grows in place by a sixteenth at a time, without a stall. A bucket's number is the
/// hash scaled to the number of buckets, so growth never moves an entry to a lower bucket. Each
/// insertion migrates two old buckets, from the last to the first. The first `old_left` buckets
/// have not been migrated yet.
#[derive(Debug)]
pub struct Table {
    memory: AnonymousMap,
    buckets_max: u32,
    buckets: u32,
    buckets_old: u32,
    old_left: u32,
    entries: u64,
    turn: u32,
    /// Entries for which a migration found no bucket. The list is nearly always empty.
    aside: Vec<Slot>,
}

impl Table {
    /// Creates a table that can grow to `entries_max`, with room for `entries` from the start.
    ///
    /// The initial part is made resident now, on huge pages if `huge_pages` is set. A table that
    /// starts empty uses small pages, because the first touch of a huge one takes milliseconds.
    ///
    /// # Errors
    /// Returns the kernel's error if it refuses the address space.
    pub fn new(entries_max: u64, entries: u64, huge_pages: bool) -> io::Result<Self> {
        // Reserve room for one growth step beyond `entries_max`.
        let buckets_max = buckets_for(entries_max).max(BUCKETS_MIN);
        let buckets_max = buckets_max + buckets_max / GROWTH_PARTS + 1;
        let bytes = buckets_max as usize * size_of::<Bucket>();
        let buckets = buckets_for(entries).clamp(BUCKETS_MIN, buckets_max);
        let mut memory = AnonymousMap::new(bytes, huge_pages && entries > 0)?;
        memory.populate(buckets as usize * size_of::<Bucket>());
        Ok(Self {
            memory,
            buckets_max,
            buckets,
            buckets_old: buckets,
            old_left: 0,
            entries: 0,
            turn: 0,
            aside: Vec::new(),
        })
    }

    /// Returns the number of entries in the table.
    pub fn len(&self) -> u64 {
        self.entries
    }

    /// Returns whether the table has no entries.
    pub fn is_empty(&self) -> bool {
        self.entries == 0
    }

    /// Memory that the table occupies now, bytes.
    pub fn bytes(&self) -> u64 {
        let bytes = self.buckets as usize * size_of::<Bucket>();
        bytes.next_multiple_of(self.memory.page_bytes()) as u64
    }

    /// Returns the buckets of a hash, and prefetches them. The probe is valid only for this table,
    /// and only until its next insertion.
    #[inline]
    pub fn probe(&self, hash: u64) -> Probe {
        let probe = self.place(hash);
        prefetch(self.bucket_ptr(probe.first));
        prefetch(self.bucket_ptr(probe.second));
        probe
    }

    #[inline]
    fn place(&self, hash: u64) -> Probe {
        let (low, high) = (hash as u32, (hash >> 32) as u32);
        Probe {
            first: self.bucket_of(low),
            second: self.bucket_of(high),
            tag: (low ^ high.rotate_left(5)) as u8,
        }
    }

    #[inline]
    fn bucket_of(&self, half: u32) -> u32 {
        let old = scale(half, self.buckets_old);
        if old < self.old_left {
            old
        } else {
            scale(half, self.buckets)
        }
    }

    #[inline]
    fn bucket_ptr(&self, number: u32) -> *const Bucket {
        // SAFETY: This table's probes have numbers below `buckets`, and the mapping holds that
        // many.
        unsafe {
            self.memory
                .as_ptr()
                .cast::<Bucket>()
                .add(number as usize)
                .cast_const()
        }
    }

    #[inline]
    fn bucket(&self, number: u32) -> &Bucket {
        debug_assert!(number < self.buckets);
        // SAFETY: The address lies in the page-aligned mapping, and every bit pattern is a valid
        // bucket. The borrow of `self` excludes writers.
        unsafe { &*self.bucket_ptr(number) }
    }

    #[inline]
    fn bucket_mut(&mut self, number: u32) -> &mut Bucket {
        // SAFETY: The mapping holds `buckets` valid buckets, and `&mut self` makes the access
        // exclusive.
        unsafe {
            let buckets = self.memory.as_ptr().cast::<Bucket>();
            &mut slice::from_raw_parts_mut(buckets, self.buckets as usize)[number as usize]
        }
    }

    /// Returns the first slot with the probe's tag, so that the caller can prefetch its record.
    #[inline]
    pub fn first_candidate(&self, probe: Probe) -> Option<Slot> {
        for number in [probe.first, probe.second] {
            let bucket = self.bucket(number);
            let matches = bucket.matches(probe.tag);
            if matches != 0 {
                return Some(bucket.slot(matches.trailing_zeros() as usize));
            }
        }
        None
    }

    /// Returns the slot with the probe's tag that `is_it` accepts, if there is one.
    #[inline]
    pub fn find(&self, probe: Probe, mut is_it: impl FnMut(Slot) -> bool) -> Option<Slot> {
        for number in [probe.first, probe.second] {
            let bucket = self.bucket(number);
            let mut matches = bucket.matches(probe.tag);
            while matches != 0 {
                let slot = bucket.slot(matches.trailing_zeros() as usize);
                if is_it(slot) {
                    return Some(slot);
                }
                matches &= matches - 1;
            }
            if probe.first == probe.second {
                break;
            }
        }
        self.aside.iter().copied().find(|&slot| is_it(slot))
    }

    /// Adds a slot, which must not be in the table yet, under the hash of its id.
    ///
    /// Returns false if no place was found, which takes thousands of colliding ids.
    pub fn insert(&mut self, hash: u64, slot: Slot, hashes: &impl SlotHashes) -> bool {
        self.grow(hashes);
        let placed = self.settle(hash, slot, hashes);
        self.entries += u64::from(placed);
        placed
    }

    /// Removes a slot.
    ///
    /// # Panics
    /// Panics if the slot is not in the table.
    pub fn remove(&mut self, hash: u64, slot: Slot) {
        let probe = self.place(hash);
        for number in [probe.first, probe.second] {
            let bucket = self.bucket_mut(number);
            let mut matches = bucket.matches(probe.tag);
            while matches != 0 {
                let entry = matches.trailing_zeros() as usize;
                if bucket.slot(entry) == slot {
                    bucket.take(entry);
                    self.entries -= 1;
                    return;
                }
                matches &= matches - 1;
            }
        }
        let aside = self.aside.iter().position(|&other| other == slot);
        let at = aside.expect("a slot that is removed is in the index");
        self.aside.swap_remove(at);
        self.entries -= 1;
    }

    /// Puts an entry into the emptier of its buckets. If both are full, it displaces other entries
    /// to their second bucket. A failure undoes all displacements.
    fn settle(&mut self, hash: u64, slot: Slot, hashes: &impl SlotHashes) -> bool {
        let probe = self.place(hash);
        let counts = [probe.first, probe.second].map(|number| self.bucket(number).count());
        let choice = if counts[1] < counts[0] {
            probe.second
        } else {
            probe.first
        };
        if self.bucket_mut(choice).push(probe.tag, slot) {
            return true;
        }
        let mut path: Vec<(u32, usize)> = Vec::new();
        let (mut number, mut tag, mut homeless) = (choice, probe.tag, slot);
        for _ in 0..MOVES_MAX {
            self.turn = self.turn.wrapping_mul(5).wrapping_add(0x9E37);
            let entry = (self.turn >> 16) as usize % BUCKET_ENTRIES;
            homeless = self.bucket_mut(number).replace(entry, tag, homeless);
            path.push((number, entry));
            let probe = self.place(hashes.hash_of(homeless));
            tag = probe.tag;
            number = if number == probe.first {
                probe.second
            } else {
                probe.first
            };
            if self.bucket_mut(number).push(tag, homeless) {
                return true;
            }
        }
        for (number, entry) in path.into_iter().rev() {
            let tag = self.place(hashes.hash_of(homeless)).tag;
            homeless = self.bucket_mut(number).replace(entry, tag, homeless);
        }
        debug_assert_eq!(homeless, slot);
        false
    }

    /// Starts a growth step if the table is too full, and migrates a few old buckets.
    fn grow(&mut self, hashes: &impl SlotHashes) {
        if self.old_left == 0 {
            let places = u64::from(self.buckets) * BUCKET_ENTRIES as u64;
            if (self.entries + 1) * 100 <= places * LOAD_PERCENT_MAX {
                return;
            }
            let step = (self.buckets / GROWTH_PARTS).max(BUCKETS_MIN / GROWTH_PARTS);
            self.buckets_old = self.buckets;
            self.buckets = (self.buckets + step).min(self.buckets_max);
            if self.buckets > self.buckets_old {
                self.old_left = self.buckets_old;
            }
        }
        for _ in 0..BUCKETS_CARRIED.min(self.old_left) {
            self.carry(hashes);
        }
    }

    /// Migrates the entries of the last old bucket to their places in the larger table.
    fn carry(&mut self, hashes: &impl SlotHashes) {
        let number = self.old_left - 1;
        let count = self.bucket(number).count();
        let mut slots = [0; BUCKET_ENTRIES];
        for (entry, slot) in slots[..count].iter_mut().enumerate() {
            *slot = self.bucket(number).slot(entry);
            hashes.prefetch(*slot);
        }
        while self.bucket(number).count() > 0 {
            self.bucket_mut(number).take(0);
        }
        self.old_left = number;
        self.prefetch_next(hashes);
        for &slot in &slots[..count] {
            // The larger table almost always has a place. If not, lookups find the entry in
            // `aside`.
            if !self.settle(hashes.hash_of(slot), slot, hashes) {
                self.aside.push(slot);
            }
        }
    }

    fn prefetch_next(&self, hashes: &impl SlotHashes) {
        if let Some(number) = self.old_left.checked_sub(1) {
            let bucket = self.bucket(number);
            for entry in 0..bucket.count() {
                hashes.prefetch(bucket.slot(entry));
            }
        }
    }
}

#[inline]
fn scale(half: u32, count: u32) -> u32 {
    ((u64::from(half) * u64::from(count)) >> 32) as u32
}

fn buckets_for(entries: u64) -> u32 {
    let places = entries * 100 / LOAD_PERCENT_MAX + 1;
    places
        .div_ceil(BUCKET_ENTRIES as u64)
        .min(u64::from(u32::MAX / 2)) as u32
}
