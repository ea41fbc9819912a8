//! The holders of one block's timed pin.

use crate::Millis;

/// The most holders that are tracked individually for one block. Thousands of sessions may retain
/// one system prompt. Further holders share one expiry time, and cannot release their pin early.
const HOLDERS_MAX: usize = 16;

/// The holders of a block's timed pin, with their end times. The pin ends at the latest of them.
#[derive(Debug, Clone)]
pub(crate) struct Holders {
    /// Whether the pin counts against the tenant's retention limit rather than `pin_bytes_max`. The
    /// first holder decides this.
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

    /// Sets the time at which a holder's pin ends. A time not after `now` removes the holder.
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

    pub(crate) fn until(&self) -> Millis {
        let times = self.named.iter().map(|it| it.1);
        times.fold(self.others_until, Millis::max)
    }
}
