//! The holders of one block's timed pin.

use crate::Millis;

/// The holders of a block that are told apart. A system prompt may be retained by thousands of
/// sessions, and the rest of them share one entry, which ends only with time.
const HOLDERS_MAX: usize = 16;

/// Who keeps a block pinned, and until when. The pin ends with the last of them.
#[derive(Debug, Clone)]
pub(crate) struct Holders {
    /// Whether the pin counts against the tenant's limit on retention, and not that on plain pins.
    /// The first holder decides it.
    pub(crate) is_retention: bool,
    named: Vec<(u32, Millis)>,
    others_until: Millis,
}

impl Holders {
    pub(crate) fn new(is_retention: bool) -> Self {
        Self {
            is_retention,
            named: Vec::with_capacity(1),
            others_until: 0,
        }
    }

    /// Replaces a holder's time. A time that is not after `now` removes the holder.
    pub(crate) fn set(&mut self, holder: u32, until: Millis, now: Millis) {
        self.named.retain(|it| it.0 != holder && it.1 > now);
        if until <= now {
            return;
        }
        if self.named.len() < HOLDERS_MAX {
            self.named.push((holder, until));
        } else {
            self.others_until = self.others_until.max(until);
        }
    }

    /// Returns when the last holder's time ends.
    pub(crate) fn until(&self) -> Millis {
        let times = self.named.iter().map(|it| it.1);
        times.fold(self.others_until, Millis::max)
    }
}
