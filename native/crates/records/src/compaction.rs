//! Removes the records that a later one with the same key has replaced.

use std::borrow::Cow;
use std::hash::{BuildHasher, RandomState};

use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::Error;
use crate::batch::{self, Batch, Record};

/// The total decompressed size that one call allows, as a multiple of the limit for one batch.
const BATCHES_EXPANDED_MAX: usize = 8;

/// The newest offset of each key, by a hash of 128 bits.
pub struct KeyMap {
    offsets: foldhash::HashMap<[u64; 2], u64>,
    seed: u64,
    keys_max: usize,
    expanded_bytes_max: usize,
}

/// The result of compacting a topic segment.
#[derive(Default)]
pub struct Cleaned {
    /// The remaining batches, with their offsets written in. It is empty if no record remains.
    pub data: Vec<u8>,
    /// The offset of the first batch.
    pub start_offset: u64,
    /// The offset after the last record.
    pub end_offset: u64,
    /// The largest timestamp of the records.
    pub timestamp_max: i64,
    /// Whether a record has a key and no value.
    pub has_tombstones: bool,
    /// The number of records that were removed.
    pub removed: u64,
}

impl KeyMap {
    /// Returns an empty map for up to `keys_max` keys.
    pub fn new(keys_max: usize, expanded_bytes_max: usize) -> Self {
        Self {
            offsets: foldhash::HashMap::default(),
            seed: RandomState::new().hash_one(0),
            keys_max,
            expanded_bytes_max,
        }
    }

    /// Returns the number of keys.
    pub fn keys(&self) -> usize {
        self.offsets.len()
    }

    /// Records the newest offset of each key in `data`, whose batches must already have their
    /// offsets. Returns false if the map is too small for all keys.
    pub fn add(&mut self, mut data: &[u8]) -> Result<bool, Error> {
        let (mut is_complete, mut expanded) = (true, 0);
        while !data.is_empty() {
            let batch = Batch::first_of(data)?;
            let body = self.open(batch, &mut expanded)?;
            // A record that consumers cannot read must not replace another.
            batch.each_record(&body, drop)?;
            batch.each_record(&body, |record| {
                let Some(hash) = self.hash(&record) else {
                    return;
                };
                if self.offsets.len() < self.keys_max || self.offsets.contains_key(&hash) {
                    self.offsets.insert(hash, offset_of(batch, &record));
                } else {
                    is_complete = false;
                }
            })?;
            data = &data[batch.0.len()..];
        }
        Ok(is_complete)
    }

    /// Removes the records that have been replaced, and the tombstones before `tombstones_from`.
    /// Records without a key stay.
    pub fn clean(&self, mut data: &[u8], tombstones_from: u64) -> Result<Cleaned, Error> {
        let mut cleaned = Cleaned {
            timestamp_max: -1,
            ..Cleaned::default()
        };
        let mut expanded = 0;
        while !data.is_empty() {
            let batch = Batch::first_of(data)?;
            let body = self.open(batch, &mut expanded)?;
            self.clean_batch(batch, &body, tombstones_from, &mut cleaned)?;
            data = &data[batch.0.len()..];
        }
        Ok(cleaned)
    }

    fn clean_batch(
        &self,
        batch: Batch<'_>,
        body: &[u8],
        tombstones_from: u64,
        cleaned: &mut Cleaned,
    ) -> Result<(), Error> {
        let (mut kept, mut count, mut last_delta, mut timestamp_max) = (Vec::new(), 0i32, 0, -1);
        batch.each_record(body, |record| {
            let offset = offset_of(batch, &record);
            let newest = self.hash(&record).and_then(|hash| self.offsets.get(&hash));
            let is_tombstone = record.key.is_some() && record.value.is_none();
            if newest.is_some_and(|&it| it > offset) || (is_tombstone && offset < tombstones_from) {
                cleaned.removed += 1;
                return;
            }
            kept.extend_from_slice(record.bytes);
            (count, last_delta) = (count + 1, record.offset_delta);
            timestamp_max = record.timestamp.max(timestamp_max);
            cleaned.has_tombstones |= is_tombstone;
        })?;
        if count == 0 {
            return Ok(());
        }
        let start = cleaned.data.len();
        if count == batch.count() {
            cleaned.data.extend(batch.0);
        } else {
            // Recompressing can make a batch larger than the size that its producer was charged
            // for. Limit the growth, so that a producer cannot evade its quota.
            let compressed = batch.codec()?.compress(&kept)?;
            if compressed.len() > batch.0.len() + batch.0.len() / 2 {
                return Err(Error::Grows);
            }
            cleaned.data.extend(&batch.0[..batch::HEADER_BYTES]);
            cleaned.data.extend(&*compressed);
        }
        let bytes = &mut cleaned.data[start..];
        let length = (bytes.len() - batch::LENGTH_END) as u32;
        batch::set(bytes, batch::LENGTH, &length.to_be_bytes());
        batch::set(bytes, batch::LAST_OFFSET_DELTA, &last_delta.to_be_bytes());
        batch::set(bytes, batch::TIMESTAMP_MAX, &timestamp_max.to_be_bytes());
        batch::set(bytes, batch::RECORDS, &count.to_be_bytes());
        batch::seal(bytes);
        if start == 0 {
            cleaned.start_offset = batch.offset();
        }
        cleaned.end_offset = batch.offset() + last_delta as u64 + 1;
        cleaned.timestamp_max = cleaned.timestamp_max.max(timestamp_max);
        Ok(())
    }

    /// Returns the records of an intact batch, and adds their size to `expanded`.
    fn open<'a>(&self, batch: Batch<'a>, expanded: &mut usize) -> Result<Cow<'a, [u8]>, Error> {
        let limit = self.expanded_bytes_max.saturating_mul(BATCHES_EXPANDED_MAX);
        if *expanded > limit {
            return Err(Error::TooLarge(limit));
        }
        batch.verify()?;
        let body = batch.body(self.expanded_bytes_max)?;
        *expanded += body.len();
        Ok(body)
    }

    fn hash(&self, record: &Record<'_>) -> Option<[u64; 2]> {
        let hash = xxh3_128_with_seed(record.key?, self.seed);
        Some([hash as u64, (hash >> 64) as u64])
    }
}

fn offset_of(batch: Batch<'_>, record: &Record<'_>) -> u64 {
    batch.offset() + record.offset_delta as u64
}
