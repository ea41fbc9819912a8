use std::io;
use std::sync::Arc;

use holdfast_checksum::Crc32c;
use holdfast_qos::Priority;

use super::flights::Flight;
use super::{Log, READ_ERRORS_MAX, READ_TRIES_MAX, Shared};
use crate::PageMemory;
use crate::disk::{Action, Span};
use crate::failures::ReadFailure;
use crate::layout::{PAGE_BYTES, SegmentKind};
use crate::state::{Health, QueuedRead, State};
use crate::types::{ReadEnd, ReadInto};

/// No further read starts while this many bytes are in flight. A deeper queue adds no throughput,
/// and it delays the first blocks, which could already be on their way to the client.
const BYTES_FLYING_MAX: u64 = 16 << 20;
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
    /// Starts queued reads, up to the limits on operations and bytes in flight.
    pub(super) fn begin_reads(&mut self, state: &mut State) {
        let reads_max = state.config.reads_in_flight_max;
        while self.reads_flying < reads_max && self.read_bytes_flying < BYTES_FLYING_MAX {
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
        let mut sealed = (self.encryption.is_on()).then(|| PageMemory::new(pages * PAGE_BYTES));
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

    /// Handles the completion of a caller's read. The checksum is verified without the lock.
    pub(super) fn end_read(
        &mut self,
        shared: &Arc<Shared>,
        queued: QueuedRead,
        segment: u32,
        sealed: Option<PageMemory>,
        result: &io::Result<()>,
    ) {
        self.reads_flying -= 1;
        self.read_bytes_flying -= queued.read.location.buffer_bytes() as u64;
        let Some(queued) = read_again(shared, queued, segment, result.is_err()) else {
            return;
        };
        let QueuedRead { mut read, done, .. } = queued;
        let location = read.location;
        let is_authentic = result.is_ok() && sealed.is_none_or(|it| self.decrypt(it, &mut read));
        let result = match result {
            Err(error) => Err(ReadFailure::Io {
                errno: error.raw_os_error().unwrap_or(libc::EIO),
            }),
            Ok(()) if !is_authentic => Err(ReadFailure::Corrupt),
            Ok(()) if read.verify => {
                let bytes = &read.buffer.as_mut_slice()[..location.payload_bytes as usize];
                // The streaming checksum reads several places at once, which is faster on uncached
                // memory.
                let mut checksum = Crc32c::new();
                checksum.update(bytes);
                if checksum.value() == location.crc {
                    Ok(())
                } else {
                    Err(ReadFailure::Corrupt)
                }
            }
            Ok(()) => Ok(()),
        };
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

    /// Decrypts a block into the caller's buffer. Returns false if it was changed on the disk.
    fn decrypt(&self, mut sealed: PageMemory, read: &mut ReadInto) -> bool {
        let block = (read.location.spec.space, &read.location.id);
        let length = read.location.payload_bytes as usize;
        let Some(payload) = self.encryption.open(block, length, &mut sealed) else {
            return false;
        };
        read.buffer.as_mut_slice()[..length].copy_from_slice(payload);
        true
    }
}

/// Requeues a failed read of a durable block and returns `None`; returns any other read. An
/// unreadable block is dropped, and a transient error must not lose a durable one.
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
