use std::io;
use std::sync::Arc;

use holdfast_qos::Priority;

use super::flights::Flight;
use super::jobs::{CheckRead, Job};
use super::{Log, READ_ERRORS_MAX, READ_TRIES_MAX, Shared};
use crate::PageMemory;
use crate::disk::{Action, Span};
use crate::failures::ReadFailure;
use crate::layout::{PAGE_BYTES, SegmentKind};
use crate::state::{Health, QueuedRead, State};
use crate::types::{ReadEnd, ReadInto};

/// The most bytes that are being read or verified at once. With more, all of a client's batches
/// would finish at the same time, and the disk would be idle while the replies are sent.
const BYTES_FLYING_MAX: u64 = 32 << 20;
/// The lower limit on read bytes in flight while one tenant's small reads compete with another's
/// large ones.
const CONTENDED_BYTES_MAX: u64 = 16 << 20;
/// The smallest cost of a read in fair queueing, because a disk also limits operations per second.
const READ_COST_BYTES_MIN: u64 = 16 << 10;

pub(crate) fn end(read: ReadInto, result: Result<(), ReadFailure>) -> ReadEnd {
    ReadEnd {
        tag: read.tag,
        location: read.location,
        buffer: read.buffer,
        result,
    }
}

impl Log {
    pub(super) fn begin_reads(&mut self, state: &mut State) {
        let reads_max = state.config.reads_in_flight_max;
        let bytes_max = match state.read_contention.is_on(state.now) {
            true => CONTENDED_BYTES_MAX,
            false => BYTES_FLYING_MAX,
        };
        while self.reads_flying < reads_max && self.read_bytes_flying < bytes_max {
            let Some((flow, _, queued)) = state.reads.pop() else {
                return;
            };
            let bytes = queued.read.location.buffer_bytes() as u64;
            state.reads.charge(flow, bytes.max(READ_COST_BYTES_MIN));
            self.begin_read(state, queued);
        }
    }

    fn begin_read(&mut self, state: &mut State, mut queued: QueuedRead) {
        if !state.lies_at(&queued.read.location) {
            // The segment was reclaimed after the lookup, but the block may have been moved.
            let Some(moved) = state.find_again(&queued.read.location) else {
                let gone = end(queued.read, Err(ReadFailure::Gone));
                self.reads_ended.push((queued.done, gone));
                return;
            };
            queued.read.location = moved;
        }
        let location = queued.read.location;
        let (segment, page) = self.geometry.split(location.page);
        state.segments.get_mut(segment).readers += 1;
        self.reads_flying += 1;
        self.read_bytes_flying += location.buffer_bytes() as u64;
        let buffer = &mut queued.read.buffer.as_mut_slice()[..location.buffer_bytes()];
        let pages = state.config.stored_pages(location.payload_bytes) as usize;
        let mut sealed = (self.encryption.is_on()).then(|| self.pool.take(pages * PAGE_BYTES));
        let into = Span::of_mut(sealed.as_deref_mut().unwrap_or(buffer));
        let offset = self.geometry.offset(segment, page);
        self.fly(
            Flight::Read {
                queued,
                segment,
                sealed,
            },
            Action::Read { offset, into },
        );
    }

    pub(super) fn end_read(
        &mut self,
        queued: QueuedRead,
        segment: u32,
        sealed: Option<PageMemory>,
        result: &io::Result<()>,
    ) {
        let Err(error) = result else {
            return self.work(Job::CheckRead(CheckRead {
                queued,
                segment,
                sealed,
                is_intact: false,
            }));
        };
        let errno = error.raw_os_error().unwrap_or(libc::EIO);
        self.finish_read(queued, segment, sealed, Err(ReadFailure::Io { errno }));
    }

    pub(super) fn finish_read(
        &mut self,
        queued: QueuedRead,
        segment: u32,
        sealed: Option<PageMemory>,
        result: Result<(), ReadFailure>,
    ) {
        self.reads_flying -= 1;
        self.read_bytes_flying -= queued.read.location.buffer_bytes() as u64;
        if let Some(sealed) = sealed {
            self.pool.give(sealed);
        }
        let shared = Arc::clone(&self.shared);
        let is_disk_error = matches!(result, Err(ReadFailure::Io { .. }));
        let Some(QueuedRead { read, done, .. }) =
            read_again(&shared, queued, segment, is_disk_error)
        else {
            return;
        };
        let location = read.location;
        let mut state = shared.state.lock();
        state.segments.get_mut(segment).readers -= 1;
        match result {
            Ok(()) => {
                state.counters.reads += 1;
                state.counters.read_bytes += u64::from(location.payload_bytes);
                self.read_errors = 0;
            }
            Err(failure) => {
                if failure == ReadFailure::Corrupt {
                    state.counters.corrupt += 1;
                } else {
                    state.counters.read_errors += 1;
                    self.read_errors += 1;
                }
                state.forget_at(location.slot, location.page);
                if self.read_errors >= READ_ERRORS_MAX && state.health != Health::Lost {
                    self.fail_store(&mut state);
                    state.health = Health::Lost;
                }
            }
        }
        drop(state);
        self.reads_ended.push((done, end(read, result)));
    }
}

/// Requeues a failed read of a durable block and returns `None`, so that a transient error does not
/// drop the block. Returns any other read to the caller, to be finished.
fn read_again(
    shared: &Shared,
    mut queued: QueuedRead,
    segment: u32,
    failed: bool,
) -> Option<QueuedRead> {
    queued.failures += u32::from(failed);
    if !failed || queued.failures == READ_TRIES_MAX {
        return Some(queued);
    }
    let mut state = shared.state.lock();
    if state.segments.get(segment).kind != SegmentKind::Durable {
        return Some(queued);
    }
    state.segments.get_mut(segment).readers -= 1;
    state.reads.push(queued.flow, Priority::Urgent, queued);
    None
}

/// Checks that a read's buffer is page-aligned and large enough.
pub(crate) fn check_capacity(read: &mut ReadInto) -> Result<(), ReadFailure> {
    let needed = read.location.buffer_bytes();
    let buffer = read.buffer.as_mut_slice();
    let aligned = (buffer.as_ptr() as usize).is_multiple_of(PAGE_BYTES);
    if aligned && buffer.len() >= needed {
        return Ok(());
    }
    let found = if aligned { buffer.len() } else { 0 };
    Err(ReadFailure::BadBuffer { found, needed })
}
