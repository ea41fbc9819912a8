//! Detects when one flow (a tenant's traffic) has small requests among another's large ones.
//!
//! A fast drive needs a deep queue, but the fair queue cannot reorder what the drive already has.
//! Fewer bytes are therefore kept in flight while they would delay another flow's small requests.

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
