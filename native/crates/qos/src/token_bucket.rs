//! A token bucket that may go into debt, and serves waiting requests in the order of arrival.

/// Tokens are counted in millionths, so that a rate per second times microseconds is exact.
const MICRO: i128 = 1_000_000;

/// A request's position in the queue of a [`TokenBucket`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position(i128);

/// Limits a rate of cost, such as bytes or operations.
///
/// A request may start once tokens have accrued for all earlier requests. Its own cost becomes
/// debt, so even a request that is larger than the burst can start. A new rate also applies to the
/// requests that are waiting.
#[derive(Debug)]
pub struct TokenBucket {
    /// Tokens per second; 0 means no limit.
    rate: u64,
    burst_us: u64,
    earned: i128,
    spent: i128,
    refilled_us: u64,
}

impl TokenBucket {
    /// Returns a bucket without a limit. Once a rate is set, it saves up tokens for at most
    /// `burst_us`.
    #[must_use]
    pub fn new(burst_us: u64) -> Self {
        Self {
            rate: 0,
            burst_us,
            earned: 0,
            spent: 0,
            refilled_us: 0,
        }
    }

    /// Sets the tokens per second; 0 lifts the limit. A bucket that had no limit starts full.
    pub fn set_rate(&mut self, rate: u64, now_us: u64) {
        self.refill(now_us);
        if std::mem::replace(&mut self.rate, rate) == 0 {
            self.earned = self.spent + self.burst();
        }
    }

    /// Returns the position that the next request gets.
    #[must_use]
    pub fn end_of_line(&self) -> Position {
        Position(self.spent)
    }

    /// Returns the microseconds until a request may start, at the present rate.
    pub fn wait_us(&mut self, position: Position, now_us: u64) -> u64 {
        self.refill(now_us);
        match u128::try_from(position.0 - self.earned) {
            Ok(missing) if self.rate > 0 => {
                u64::try_from(missing.div_ceil(self.rate.into())).unwrap_or(u64::MAX)
            }
            _ => 0,
        }
    }

    /// Returns the tokens that are saved up, or the debt as a negative number.
    pub fn balance(&mut self, now_us: u64) -> i64 {
        self.refill(now_us);
        ((self.earned - self.spent) / MICRO) as i64
    }

    /// Takes tokens, and goes into debt if there are too few.
    pub fn take(&mut self, cost: u64, now_us: u64) {
        self.refill(now_us);
        self.spent += i128::from(cost) * MICRO;
    }

    /// Returns tokens that a request took and did not use.
    pub fn refund(&mut self, cost: u64) {
        self.earned += i128::from(cost) * MICRO;
    }

    fn burst(&self) -> i128 {
        i128::from(self.rate) * i128::from(self.burst_us)
    }

    fn refill(&mut self, now_us: u64) {
        // Several threads share a bucket, and their times may arrive out of order.
        let elapsed_us = now_us.saturating_sub(self.refilled_us);
        self.refilled_us += elapsed_us;
        let earned = self.earned + i128::from(self.rate) * i128::from(elapsed_us);
        self.earned = match self.rate {
            0 => self.spent,
            _ => earned.min(self.spent + self.burst()),
        };
    }
}
