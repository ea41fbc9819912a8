use std::time::Instant;

use crate::PageMemory;
use crate::state::QueuedRead;

/// The purpose of a disk operation, and the memory that must outlive it.
pub(super) enum Flight {
    /// The write of a batch. The segment's writer owns the memory.
    Batch { segment: u32, number: u32 },
    /// The write of a flash segment's footer.
    Footer { segment: u32, memory: PageMemory },
    /// A write of zeros over the last page or the head of a flash segment.
    Wipe {
        segment: u32,
        page: u32,
        memory: PageMemory,
    },
    /// A sync, and how many batches of each segment it covers.
    Sync {
        covered: Vec<(u32, u32)>,
        wiped: Vec<u32>,
    },
    /// A caller's read from this segment. An encrypted block is read into `sealed`, because the
    /// caller's buffer has no room for the trailer.
    Read {
        queued: QueuedRead,
        segment: u32,
        sealed: Option<PageMemory>,
    },
    /// The read of the footer of a segment that is being reclaimed.
    Footing { memory: PageMemory },
    /// The read of a block that reclaim moves. `place` is its index in `Reclaim::group`.
    Moving { place: usize, memory: PageMemory },
}

/// The disk operations in flight, indexed by their tokens.
#[derive(Default)]
pub(super) struct Flights {
    list: Vec<Option<(Flight, Instant)>>,
    vacant: Vec<usize>,
    /// The number of writes and syncs that have ended, and the microseconds that they took.
    pub(super) writes: u64,
    pub(super) write_us: u64,
}

impl Flights {
    pub(super) fn is_empty(&self) -> bool {
        self.list.len() == self.vacant.len()
    }

    /// Returns whether anything but callers' reads is in flight.
    pub(super) fn has_other_than_reads(&self) -> bool {
        let mut flights = self.list.iter().flatten();
        flights.any(|(flight, _)| !matches!(flight, Flight::Read { .. }))
    }

    /// Returns when the oldest operation began.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.list.iter().flatten().map(|(_, begun)| *begun).min()
    }

    pub(super) fn into_reads(self) -> impl Iterator<Item = QueuedRead> {
        self.list
            .into_iter()
            .flatten()
            .filter_map(|(flight, _)| match flight {
                Flight::Read { queued, .. } => Some(queued),
                _ => None,
            })
    }

    pub(super) fn add(&mut self, flight: Flight) -> u64 {
        let place = self.vacant.pop().unwrap_or_else(|| {
            self.list.push(None);
            self.list.len() - 1
        });
        self.list[place] = Some((flight, Instant::now()));
        place as u64
    }

    pub(super) fn take(&mut self, token: u64) -> Option<Flight> {
        let (flight, begun) = self.list.get_mut(token as usize)?.take()?;
        if matches!(flight, Flight::Batch { .. } | Flight::Sync { .. }) {
            self.writes += 1;
            self.write_us += begun.elapsed().as_micros() as u64;
        }
        self.vacant.push(token as usize);
        Some(flight)
    }
}
