use holdfast_engine::SpaceSpec;

use super::OpenReport;
use crate::FlashError;
use crate::index::{Rank, SpaceHandle};
use crate::layout::{Entry, SegmentKind};
use crate::state::State;

/// The number of entries whose hash table positions are prefetched together.
const AHEAD: usize = 16;

impl State {
    /// Replays a segment's records. The segment must be newer than all replayed segments of its
    /// kind. Fails if the index has no room for a durable block, because reclaim would later
    /// overwrite a block that the index lacks.
    pub(super) fn replay(
        &mut self,
        segment: u32,
        entries: &[Entry],
        report: &mut OpenReport,
    ) -> Result<(), FlashError> {
        let kind = self.segments.get(segment).kind;
        let mut pages = 1;
        for chunk in entries.chunks(AHEAD) {
            for entry in chunk {
                self.index.prefetch(&entry.id);
            }
            for entry in chunk {
                pages += entry.payload_pages();
                if !self.replay_one(segment, kind, entry, report) && kind == SegmentKind::Durable {
                    return Err(FlashError::IndexFull);
                }
            }
        }
        self.segments.get_mut(segment).payload_pages = pages - 1;
        self.segments.add_tombstones(segment, entries.iter());
        report.entries += entries.len() as u64;
        if kind == SegmentKind::Cache {
            self.advance_clock(pages);
        }
        Ok(())
    }

    /// Returns false if the index has no room for the record.
    fn replay_one(
        &mut self,
        segment: u32,
        kind: SegmentKind,
        entry: &Entry,
        report: &mut OpenReport,
    ) -> bool {
        if entry.is_restamp() {
            self.records.apply(entry);
            return true;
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
            return true;
        }
        let known = &self.config.known_spaces;
        if matches!(known.binary_search(&entry.space), Err(place) if place < known.len()) {
            return true;
        }
        let born = u64::from(entry.birth_s) * 1000;
        let ends = born + u64::from(entry.ttl_s) * 1000;
        if entry.ttl_s != 0 && ends <= self.now {
            report.expired += 1;
            return true;
        }
        // The time of last use is not stored, so estimate it as the latest creation time so far in
        // the log. The block's own creation time would be too early if reclaim has moved it.
        if kind == SegmentKind::Cache {
            self.replayed_birth = self.replayed_birth.max(born.min(self.now));
        }
        let rank = Rank::new(self.index.uses.time_at(self.replayed_birth), entry.position);
        let Some(space) = self.replay_space(kind, entry) else {
            return false;
        };
        let clocks = (self.tick(), rank);
        let Some(slot) = self.index.begin(space, entry.id, born, self.now, clocks) else {
            // An index with room refuses only an id that a faulty client has used in many spaces.
            return !self.index.is_short();
        };
        let page = self.geometry.page(segment, entry.page);
        self.index.describe(slot, entry.crc, entry.write_id);
        if self.index.commit(slot, page) {
            self.add_live(entry.tenant, page, entry.payload_pages());
            if kind == SegmentKind::Durable {
                self.records.add_block(entry);
            }
        }
        true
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
