//! Detects small requests of one flow among the large ones of another.
//!
//! A deep queue fills a fast drive, but the fair queue cannot order what the drive already has. So
//! less is kept in flight while that would delay another flow's small requests.

use holdfast_engine::Millis;
use holdfast_qos::{Flow, SMALL_BYTES_MAX};

/// How long a request is remembered.
const MEMORY_MS: u64 = 1000;

#[derive(Debug, Default)]
pub(crate) struct Contention {
    /// The flow and the time of the latest large request, and of the latest small one.
    latest: [Option<(u32, Millis)>; 2],
    until: Millis,
}

impl Contention {
    pub(crate) fn note(&mut self, flow: Flow, bytes: u64, now: Millis) {
        let is_small = bytes <= SMALL_BYTES_MAX;
        self.latest[usize::from(is_small)] = Some((flow.id, now));
        if let Some((other, at)) = self.latest[usize::from(!is_small)]
            && other != flow.id
        {
            self.until = self.until.max(at + MEMORY_MS);
        }
    }

    pub(crate) fn is_on(&self, now: Millis) -> bool {
        now < self.until
    }
}
