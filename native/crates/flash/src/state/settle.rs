use super::{End, Health, Payload, Pending, State, Target, of_kind};
use crate::failures::AppendFailure;
use crate::layout::{Entry, SegmentKind};

/// Results that are delivered to callers after the lock is released.
pub(crate) type Ended = Vec<(End, Result<(), AppendFailure>)>;

impl State {
    /// Takes a record's payload and subtracts it from the queued totals. The caller must drop the
    /// payload after releasing the lock, because dropping it may take its owner's locks.
    pub(crate) fn release(&mut self, pending: &mut Pending, kind: SegmentKind) -> Option<Payload> {
        if let Target::Block(_) = pending.target {
            self.queued_bytes[of_kind(kind)] -= u64::from(pending.entry.payload_bytes);
            self.queued_blocks -= 1;
        }
        pending.payload.take()
    }

    /// Updates the index for a record that has reached its required durability in `segment`.
    pub(crate) fn settle(&mut self, segment: u32, pending: Pending, ended: &mut Ended) {
        let page = self.geometry.page(segment, pending.entry.page);
        let pages = pending.entry.payload_pages();
        let result = match pending.target {
            Target::Block(slot) => {
                self.remove_queued(&pending.entry, self.segments.get(segment).kind);
                let dropped = {
                    let record = self.index.record(slot);
                    !record.place.is_doomed() && self.index.space_of(record).dropped
                };
                if self.index.commit(slot, page) {
                    self.add_live(pending.entry.tenant, page, pages);
                    if self.segments.get(segment).kind == SegmentKind::Durable {
                        self.records.add_block(&pending.entry);
                    }
                    Ok(())
                } else if dropped {
                    Err(AppendFailure::SpaceDropped)
                } else {
                    Err(AppendFailure::Deleted)
                }
            }
            Target::Moved(slot, from) => {
                if self.is_at(slot, from) {
                    self.segments.remove_live(from, pages);
                    self.index.move_to(slot, page);
                    self.segments.add_live(page, pages);
                    self.records.note_rewritten(&pending.entry);
                }
                Ok(())
            }
            Target::Tombstone | Target::MovedTombstone => Ok(()),
        };
        ended.push((pending.end, result));
    }

    pub(crate) fn is_at(&self, slot: holdfast_index::Slot, page: u64) -> bool {
        let record = self.index.record(slot);
        record.place.space() != 0 && record.place.page() == Some(page)
    }

    /// Returns whether to retry a tombstone whose write failed. A retried tombstone would also hide
    /// any newer block with the same id. If that block is durable, there is no retry. If it is a
    /// cache block, it is dropped and the tombstone is retried: the newer block's write could fail
    /// too, and the deleted block would then reappear.
    fn may_repeat(&mut self, pending: &Pending, kind: SegmentKind) -> bool {
        if self.health != Health::Serving || self.stopping {
            return false;
        }
        let Some(newer) = self.find(&pending.entry) else {
            return true;
        };
        if kind == SegmentKind::Durable {
            return false;
        }
        if self.index.record(newer).place.page().is_some() {
            self.forget(newer);
        } else {
            self.doom(newer);
        }
        true
    }

    /// Handles a record whose write or sync failed. A tombstone is retried while the store still
    /// writes, because the deleted block must not reappear.
    pub(crate) fn fail(
        &mut self,
        mut pending: Pending,
        kind: SegmentKind,
        failure: AppendFailure,
        ended: &mut Ended,
    ) {
        match pending.target {
            Target::Block(slot) => self.abort(slot, &pending.entry, kind),
            Target::Tombstone if self.may_repeat(&pending, kind) => {
                pending.entry.page = 0;
                self.queues[of_kind(kind)].push_front(pending);
                return;
            }
            Target::Moved(..) | Target::Tombstone | Target::MovedTombstone => {}
        }
        ended.push((pending.end, Err(failure)));
    }

    /// Deletes a block that is queued or being written, so that it never becomes readable.
    pub(super) fn doom(&mut self, slot: holdfast_index::Slot) {
        let kind = self.index.space_of(self.index.record(slot)).kind;
        self.queues[of_kind(kind)].has_deleted = true;
        self.index.doom(slot);
    }

    /// Moves one batch of durable blocks from the backlog to the write order, and fails those that
    /// were deleted while waiting. Moving fewer would make the disk writes smaller, and moving more
    /// would delay other tenants.
    pub(crate) fn admit_writes(&mut self, let_go: &mut Vec<Payload>, ended: &mut Ended) {
        let (kind, index) = (SegmentKind::Durable, &self.index);
        let is_deleted = |pending: &Pending| match pending.target {
            Target::Block(slot) => index.record(slot).place.is_doomed(),
            _ => false,
        };
        for pending in self.queues[of_kind(kind)].admit(self.config.batch_pages_max(), is_deleted) {
            self.fail_unwritten(pending, kind, AppendFailure::Deleted, let_go, ended);
        }
    }

    /// Fails every queued record of a kind. The payloads go to `let_go`; see [`State::release`].
    pub(crate) fn fail_queued(
        &mut self,
        kind: SegmentKind,
        failure: AppendFailure,
        let_go: &mut Vec<Payload>,
        ended: &mut Ended,
    ) {
        for pending in self.queues[of_kind(kind)].take_all() {
            self.fail_unwritten(pending, kind, failure, let_go, ended);
        }
    }

    /// Fails a record that was taken from its queue but never written.
    pub(crate) fn fail_unwritten(
        &mut self,
        mut pending: Pending,
        kind: SegmentKind,
        failure: AppendFailure,
        let_go: &mut Vec<Payload>,
        ended: &mut Ended,
    ) {
        let_go.extend(self.release(&mut pending, kind));
        if let Target::Block(slot) = pending.target {
            self.abort(slot, &pending.entry, kind);
        }
        ended.push((pending.end, Err(failure)));
    }

    fn abort(&mut self, slot: holdfast_index::Slot, entry: &Entry, kind: SegmentKind) {
        self.remove_queued(entry, kind);
        self.index.abort(slot);
    }
}
