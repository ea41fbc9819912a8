//! The state behind the store's lock: index, segments, queues and counters. This code never touches
//! payload bytes and never blocks.
//!
//! Invariants:
//! - [`Health`] only gets worse while the store is open, from `Serving` to `Failed` or `Lost`.
//! - Only a store that is `Serving` starts writes.

mod aging;
mod append;
mod capacity;
mod contention;
mod deletions;
mod lookup;
mod packing;
mod queue;
mod reclaim;
mod records;
mod segments;
mod settle;
mod tenants;
mod walk;

use std::io;
use std::time::Instant;

use holdfast_engine::{Millis, SpaceUsage};
use holdfast_index::Slot;
use holdfast_qos::{FairQueue, Flow};
use holdfast_wire::RecordKey;

use crate::FlashConfig;
use crate::admission::Admission;
use crate::encryption::Encryption;
use crate::index::{Index, Rank, Record, UseTime};
use crate::layout::{Geometry, PAGE_BYTES, SegmentKind, StoreId};
use crate::stats::{Counters, FlashStats, KindStats};
use crate::types::{ReadDone, ReadInto};

use aging::Aging;
pub(crate) use append::{NewBlock, Reserved};
use contention::Contention;
use deletions::Deletions;
pub(crate) use packing::GROUP_BYTES_MAX;
use packing::Packing;
pub(crate) use queue::{DeleteEnd, End, Payload, Pending, Queue, Target};
pub(crate) use reclaim::Fate;
use records::Records;
pub(crate) use segments::{Cleaning, FlashSegments, SegmentState};
pub(crate) use settle::Ended;
use tenants::Tenants;

/// The number of clock ticks in one residence time: the time to write all cache segments once.
pub(crate) const TICKS_PER_RESIDENCE: f64 = 16.0;
/// The free segments that only reclaim may use, for the records that it moves.
pub(crate) const RESERVE_SEGMENTS: u32 = 1;

/// The operations that the store still performs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Health {
    /// The store reads and writes.
    Serving,
    /// The store reads but no longer writes.
    Failed,
    /// The store neither reads nor writes.
    Lost,
}

/// The most credit, in bytes, that an idle flow keeps in the fair queue of reads.
const READ_CREDIT_BYTES: u64 = 16 << 20;

pub(crate) struct QueuedRead {
    pub(crate) flow: Flow,
    pub(crate) read: ReadInto,
    pub(crate) done: ReadDone,
    pub(crate) failures: u32,
}

pub(crate) struct State {
    pub(crate) config: FlashConfig,
    pub(crate) geometry: Geometry,
    pub(crate) store: StoreId,
    pub(crate) encryption: Encryption,
    pub(crate) index: Index,
    pub(crate) records: Records,
    pub(crate) segments: FlashSegments,
    pub(crate) queues: [Queue; 2],
    /// The payload bytes that are queued or being written, for cache and for durable blocks.
    pub(crate) queued_bytes: [u64; 2],
    /// The number of blocks that are queued or being written.
    pub(crate) queued_blocks: usize,
    /// Pages of durable blocks that were admitted and have not been synced yet.
    durable_queued_pages: u64,
    /// The capacity that admitted but unsynced durable blocks are charged, in bytes.
    durable_queued_charge_bytes: u64,
    pub(crate) reads: FairQueue<QueuedRead>,
    pub(crate) read_contention: Contention,
    /// Contention among durable writes. Cache writes are ignored, because no caller waits for them.
    pub(crate) write_contention: Contention,
    pub(crate) admission: Admission,
    pub(crate) counters: Counters,
    pub(crate) health: Health,
    pub(crate) unresponsive: bool,
    /// When the oldest disk operation in flight began.
    pub(crate) waiting_since: Option<Instant>,
    /// The store is closing, and accepts no new work.
    pub(crate) stopping: bool,
    /// The deadline after which a closing store abandons its remaining work.
    pub(crate) close_by: Option<Instant>,
    pub(crate) aging: Aging,
    pub(crate) tenants: Tenants,
    /// The deletes recovered at startup, kept until the owner takes them.
    pub(crate) deletions: Deletions,
    /// The latest time that any caller has passed to the store.
    pub(crate) now: Millis,
    /// The latest creation time among the cache blocks that recovery has replayed.
    pub(crate) replayed_birth: Millis,
    /// The reuse clock, which measures in ticks how long blocks are idle. It advances as cache
    /// segments are written.
    clock: f64,
    /// The current reclaim drops the cache blocks up to this rank, if there is one.
    dropped_rank: Option<Rank>,
}

/// Returns a kind's index in the arrays that have one element per kind.
pub(crate) fn of_kind(kind: SegmentKind) -> usize {
    match kind {
        SegmentKind::Cache => 0,
        SegmentKind::Durable => 1,
    }
}

impl State {
    pub(crate) fn new(
        config: &FlashConfig,
        geometry: Geometry,
        store: StoreId,
        now: Millis,
    ) -> io::Result<Self> {
        Ok(Self {
            geometry,
            store,
            encryption: Encryption::default(),
            index: Index::new(config.blocks_max, now)?,
            records: Records::default(),
            segments: FlashSegments::new(
                geometry,
                Packing::new(geometry.segment_bytes(), config.batch_bytes_max),
            ),
            queues: [Queue::new(), Queue::new()],
            queued_bytes: [0; 2],
            queued_blocks: 0,
            durable_queued_pages: 0,
            durable_queued_charge_bytes: 0,
            reads: FairQueue::new(READ_CREDIT_BYTES),
            read_contention: Contention::default(),
            write_contention: Contention::default(),
            admission: Admission::new(&config.admission),
            counters: Counters::default(),
            health: Health::Serving,
            unresponsive: false,
            waiting_since: None,
            stopping: false,
            close_by: None,
            aging: Aging::new(now),
            tenants: Tenants::default(),
            deletions: Deletions::default(),
            now,
            replayed_birth: 0,
            clock: 0.0,
            dropped_rank: None,
            config: config.clone(),
        })
    }

    pub(crate) fn is_readable(&self) -> bool {
        self.health != Health::Lost && !self.unresponsive
    }

    /// Blocks and tombstones of callers that wait to be written.
    pub(crate) fn waiting(&self) -> usize {
        self.queues.iter().map(Queue::waiting).sum()
    }

    /// Returns a lower bound on the number of queued tombstones. The result is too low by the
    /// number of blocks that are being written.
    pub(crate) fn waiting_tombstones(&self) -> usize {
        self.waiting().saturating_sub(self.queued_blocks)
    }

    /// Returns whether the log has stopped or is about to, so that newly queued work would never
    /// run.
    pub(crate) fn has_ended(&self) -> bool {
        self.stopping && self.health == Health::Lost
    }

    pub(crate) fn tick(&self) -> u8 {
        (self.clock as u64 % 64) as u8
    }

    /// Returns the reuse clock's tick and the last-use time for a use that happens now.
    pub(crate) fn use_now(&mut self) -> (u8, UseTime) {
        (self.tick(), self.index.uses.advance(self.now))
    }

    /// Advances the reuse clock for `pages` pages written to cache segments.
    pub(crate) fn advance_clock(&mut self, pages: u32) {
        let durable = self.segments.in_use(SegmentKind::Durable);
        let segments = self.geometry.segments().saturating_sub(durable).max(1);
        let capacity = f64::from(segments) * f64::from(self.geometry.segment_pages());
        self.clock += f64::from(pages) * TICKS_PER_RESIDENCE / capacity;
    }

    pub(crate) fn pages_of_record(&self, record: &Record) -> u32 {
        self.config
            .stored_pages(self.index.space_of(record).block_bytes)
    }

    /// Removes a readable block from the index and from all accounts.
    pub(crate) fn forget(&mut self, slot: Slot) {
        let record = *self.index.record(slot);
        let pages = self.pages_of_record(&record);
        let tenant = self.index.space_of(&record).tenant;
        if let Some(page) = record.place.page() {
            self.remove_live(tenant, page, pages);
        }
        if let Some(key) = self.durable_key(&record) {
            self.records.remove_block(&key);
        }
        self.index.remove(slot);
    }

    /// The key of a block, if it is a durable one.
    fn durable_key(&self, record: &Record) -> Option<RecordKey> {
        let space = self.index.space_of(record);
        (space.kind == SegmentKind::Durable).then(|| RecordKey::new(space.number, &record.id))
    }

    /// Drops an unreadable block if it is still at `page`, and notes a durable one for repair.
    pub(crate) fn forget_at(&mut self, slot: Slot, page: u64) -> bool {
        let there = slot < self.index.slots_used() && self.is_at(slot, page);
        if there {
            if let Some(key) = self.durable_key(self.index.record(slot)) {
                self.records.note_damaged(key);
            }
            self.forget(slot);
        }
        there
    }

    /// Returns whether a block has expired or its space was dropped.
    pub(crate) fn is_over(&self, record: &Record) -> bool {
        let space = self.index.space_of(record);
        space.dropped || space.is_expired(record.place.birth(), self.now)
    }

    pub(crate) fn stats(&self) -> FlashStats {
        let kind = |kind| {
            let broken = self.segments.iter().filter(|(_, segment)| {
                segment.kind == kind
                    && matches!(segment.state, SegmentState::Broken | SegmentState::Retired)
            });
            KindStats {
                live_bytes: self.segments.live_pages(kind) * PAGE_BYTES as u64,
                segments_broken: broken.count() as u32,
            }
        };
        let spaces = self.index.spaces().in_use().map(|space| SpaceUsage {
            tenant: space.tenant,
            space: space.number,
            used_bytes: space.records
                * u64::from(space.block_bytes).next_multiple_of(PAGE_BYTES as u64),
        });
        FlashStats {
            spaces: spaces.collect(),
            capacity_bytes: u64::from(self.geometry.segments()) * self.geometry.segment_bytes(),
            blocks: self.index.blocks(),
            segments_free: self.segments.free_count(),
            cache: kind(SegmentKind::Cache),
            durable: kind(SegmentKind::Durable),
            durable_limit_bytes: self.durable_limit_bytes(false),
            tombstones: self.records.tombstone_count(),
            tombstones_max: self.tombstones_max(),
            durable_damaged: self.records.damaged_count(),
            block_bytes_max: self.config.block_bytes_max().into(),
            queued_bytes: self.queued_bytes.iter().sum(),
            queued: self.waiting() as u64,
            reads_queued: self.reads.len() as u64,
            index_bytes: self.index.bytes()
                + self.admission.heap_bytes()
                + self.tenants.heap_bytes(),
            failed: self.health != Health::Serving,
            lost: self.health == Health::Lost,
            unresponsive: self.unresponsive,
            waiting_us: (self.waiting_since).map_or(0, |it| it.elapsed().as_micros() as u64),
            counters: self.counters.clone(),
        }
    }
}
