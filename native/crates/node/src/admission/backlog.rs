//! Overload control: finds the requests that would wait past their deadline behind earlier ones.

use holdfast_qos::{DrainMeter, SMALL_BYTES_MAX};
use holdfast_wire::Kind;

use crate::connection::outgoing::RequestInfo;

/// The bytes that a connection has queued.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Levels {
    /// The bytes of response blocks that wait to be sent.
    pub(crate) responses: u64,
    /// The bytes of blocks that wait to be read from flash.
    pub(crate) flash_reads: u64,
    /// The bytes of put blocks that are not received or synced yet.
    pub(crate) puts: u64,
}

impl Levels {
    /// Returns the bytes queued for gets. Flash reads are included, because they would otherwise
    /// count as new load when they complete. The result is 0 if no response is waiting, so that
    /// reads from a hung disk do not make the node refuse other gets.
    fn gets(self) -> u64 {
        match self.responses {
            0 => 0,
            responses => responses + self.flash_reads,
        }
    }
}

/// The queues of one connection. Each drains at the share that the scheduler gives its tenant.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    gets: DrainMeter,
    flash_reads: DrainMeter,
    puts: DrainMeter,
    /// Whether a flash read for the current request would miss the request's deadline.
    pub(crate) is_flash_overloaded: bool,
}

impl Backlog {
    /// Returns whether a get or put of `bytes` can be expected to end within `wait_us_max`.
    pub(crate) fn admits(
        &mut self,
        levels: Levels,
        (info, bytes): (&RequestInfo, u64),
        wait_us_max: u64,
        now_us: u64,
    ) -> bool {
        self.gets.observe(levels.gets(), now_us);
        self.flash_reads.observe(levels.flash_reads, now_us);
        self.puts.observe(levels.puts, now_us);
        let is_overloaded = |meter: &DrainMeter, level: u64| {
            let time_us = meter.drain_time_us(level + bytes, info.deadline_us(), now_us);
            time_us.is_some_and(|time_us| time_us > wait_us_max)
        };
        // A small get bypasses both the network queue and the flash queue.
        let is_bulk = bytes > SMALL_BYTES_MAX;
        self.is_flash_overloaded = is_bulk && is_overloaded(&self.flash_reads, levels.flash_reads);
        match info.kind {
            Kind::Put | Kind::PutOffered => !is_overloaded(&self.puts, levels.puts),
            _ => !(is_bulk && is_overloaded(&self.gets, levels.responses)),
        }
    }

    /// Records the queue sizes after an admitted request has started.
    pub(crate) fn note_started(&mut self, levels: Levels) {
        self.gets.note_added(levels.gets());
        self.flash_reads.note_added(levels.flash_reads);
        self.puts.note_added(levels.puts);
    }
}
