//! The two kinds of timed pin on one block.

use crate::{Millis, PinTerms};

/// When a block's plain pin and its retention end. The block is pinned until the later of them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Holders {
    /// Whether the pin counts against the tenant's retention limit rather than `pin_bytes_max`. The
    /// kind that came first decides this.
    pub(crate) is_retention: bool,
    ends: [Millis; 2],
}

impl Holders {
    pub(crate) fn new(is_retention: bool) -> Self {
        let ends = [0; 2];
        Self { is_retention, ends }
    }

    pub(crate) fn set(&mut self, terms: PinTerms) {
        self.ends[usize::from(terms.is_retention)] = terms.until;
    }

    pub(crate) fn until(&self) -> Millis {
        self.ends[0].max(self.ends[1])
    }
}
