use holdfast_engine::SpaceSpec;

use super::OpenReport;
use crate::index::{Rank, SpaceHandle};
use crate::layout::{Entry, SegmentKind};
use crate::state::State;

/// The number of entries whose hash table positions are prefetched together.
const AHEAD: usize = 16;

impl State {
    /// Replays a segment's records. The segment must be newer than all replayed segments of its
    /// kind.
    pub(super) fn replay(&mut self, segment: u32, entries: &[Entry], report: &mut OpenReport) {
        let kind = self.segments.get(segment).kind;
        let mut pages = 1;
        for chunk in entries.chunks(AHEAD) {
            for entry in chunk {
                self.index.prefetch(&entry.id);
            }
            for entry in chunk {
                pages += entry.payload_pages();
                self.replay_one(segment, kind, entry, report);
            }
        }
        self.segments.get_mut(segment).payload_pages = pages - 1;
        self.segments.add_tombstones(segment, entries.iter());
        report.entries += entries.len() as u64;
        if kind == SegmentKind::Cache {
            self.advance_clock(pages);
        }
    }

    fn replay_one(
        &mut self,
        segment: u32,
        kind: SegmentKind,
        entry: &Entry,
        report: &mut OpenReport,
    ) {
        if entry.is_restamp() {
            return self.records.apply(entry);
        }
        if let Some(slot) = self.find(entry) {
            self.forget(slot);
        }
        if entry.is_tombstone() {
            report.tombstones += 1;
            match kind {
                SegmentKind::Cache => self.deletions.add(entry),
                SegmentKind::Durable => self.records.apply(entry),
            }
            return;
        }
        let born = u64::from(entry.birth_s) * 1000;
        let ends = born + u64::from(entry.ttl_s) * 1000;
        if entry.ttl_s != 0 && ends <= self.now {
            report.expired += 1;
            return;
        }
        // The time of last use is not stored, so estimate it as the latest creation time so far in
        // the log. The block's own creation time would be too early if reclaim has moved it.
        if kind == SegmentKind::Cache {
            self.replayed_birth = self.replayed_birth.max(born.min(self.now));
        }
        let rank = Rank::new(self.index.uses.time_at(self.replayed_birth), entry.position);
        let begun = self.replay_space(kind, entry).and_then(|space| {
            let clocks = (self.tick(), rank);
            self.index.begin(space, entry.id, born, self.now, clocks)
        });
        let Some(slot) = begun else {
            // The index has no room for the record.
            return;
        };
        let page = self.geometry.page(segment, entry.page);
        self.index.describe(slot, entry.crc, entry.write_id);
        if self.index.commit(slot, page) {
            self.add_live(entry.tenant, page, entry.payload_pages());
            if kind == SegmentKind::Durable {
                self.records.add_block(entry);
            }
        }
    }

    /// Registers a record's space. If older records describe the space differently, they are
    /// dropped.
    fn replay_space(&mut self, kind: SegmentKind, entry: &Entry) -> Option<SpaceHandle> {
        let spec = SpaceSpec {
            tenant: entry.tenant,
            space: entry.space,
            block_bytes: entry.payload_bytes,
            ttl_s: entry.ttl_s,
            priority: entry.priority,
        };
        if let Ok(space) = self.index.admit_space(&spec, kind) {
            return Some(space);
        }
        self.index.spaces_mut().drop_space(entry.space);
        self.index.admit_space(&spec, kind).ok()
    }
}
