//! Exponential backoff before a failed queue pair is reopened.

use std::time::{Duration, Instant};

const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The backoff is reset after this long without a failure. A successful open does not reset it,
/// because a path that opens can still drop large packets.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(120);

/// The delay before a connection reopens its queue pair, which doubles with each failure.
#[derive(Default)]
pub(crate) struct Backoff {
    /// The time of the last failure, and the delay that followed it.
    last: Option<(Instant, Duration)>,
}

impl Backoff {
    pub(crate) fn after_failure(&mut self, now: Instant) -> Duration {
        let pause = match self.last {
            Some((at, pause)) if now - at < FORGOTTEN_AFTER => PAUSE_MAX.min(2 * pause),
            _ => PAUSE_MIN,
        };
        self.last = Some((now, pause));
        pause
    }
}
