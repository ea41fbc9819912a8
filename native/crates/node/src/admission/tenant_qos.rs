//! One tenant's weight, and this node's share of its limits on bytes and operations.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use holdfast_qos::{Flow, Position, TokenBucket};
use parking_lot::Mutex;

use super::cost::Cost;
use crate::metrics::space_traffic::CacheUse;
use crate::metrics::traffic::TrafficCounters;

/// The burst size of a tenant's token buckets, as time at the full rate.
const BURST_US: u64 = 250_000;

/// A tenant's demand on one rate limit during a reporting period.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Demand {
    /// The cost of its requests, including those that were refused.
    pub requested: u64,
    /// The cost that tokens have not yet covered at the end of the period.
    pub debt: u64,
    /// Whether the limit delayed or refused a request.
    pub was_throttled: bool,
}

struct Limit {
    bucket: TokenBucket,
    demand: Demand,
}

/// A request's queue positions in the byte and operation buckets; `None` where it costs nothing.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reservation([Option<Position>; 2]);

pub(crate) enum Admission {
    Start,
    /// The request may start after about this many microseconds.
    Wait(Reservation, u64),
    /// The request would have to wait too long for the named limit.
    Refuse(&'static str),
}

/// A tenant's weight, rate limits and counters, which all its connections share.
pub(crate) struct TenantQos {
    number: u32,
    weight: AtomicU32,
    /// Whether any limit is set. It lets tenants without limits skip the lock.
    is_limited: AtomicBool,
    limits: Mutex<[Limit; 2]>,
    /// A separate bucket that limits prefetches to the tenant's bandwidth. A later get of the
    /// prefetched blocks is still charged to `limits`.
    prefetches: Mutex<TokenBucket>,
    pub(crate) counters: TrafficCounters,
    pub(crate) cache_use: Mutex<CacheUse>,
}

impl TenantQos {
    pub(super) fn new(number: u32) -> Self {
        let limit = |_| Limit {
            bucket: TokenBucket::new(BURST_US),
            demand: Demand::default(),
        };
        Self {
            number,
            weight: AtomicU32::new(1),
            is_limited: AtomicBool::new(false),
            limits: Mutex::new(std::array::from_fn(limit)),
            prefetches: Mutex::new(TokenBucket::new(BURST_US)),
            counters: TrafficCounters::default(),
            cache_use: Mutex::default(),
        }
    }

    pub(crate) fn flow(&self) -> Flow {
        Flow {
            id: self.number,
            weight: self.weight.load(Ordering::Relaxed),
        }
    }

    pub(crate) fn set(&self, weight: u32, rates: (u64, u64), now_us: u64) {
        self.weight.store(weight, Ordering::Relaxed);
        for (limit, rate) in self.limits.lock().iter_mut().zip([rates.0, rates.1]) {
            limit.bucket.set_rate(rate, now_us);
        }
        self.prefetches.lock().set_rate(rates.0, now_us);
        self.is_limited.store(rates != (0, 0), Ordering::Relaxed);
    }

    /// Takes a request's cost, unless the request would wait for longer than `wait_us_max`.
    pub(crate) fn admit(&self, cost: Cost, wait_us_max: u64, now_us: u64) -> Admission {
        if !self.is_limited.load(Ordering::Relaxed) {
            return Admission::Start;
        }
        let (mut limits, costs) = (self.limits.lock(), [cost.bytes, cost.keys]);
        let (mut positions, mut waits_us) = ([None; 2], [0; 2]);
        for (index, limit) in limits.iter_mut().enumerate() {
            if costs[index] > 0 {
                let position = limit.bucket.end_of_line();
                positions[index] = Some(position);
                waits_us[index] = limit.bucket.wait_us(position, now_us);
                limit.demand.requested = limit.demand.requested.saturating_add(costs[index]);
                limit.demand.was_throttled |= waits_us[index] > 0;
            }
        }
        if let Some(index) = waits_us.iter().position(|wait_us| *wait_us > wait_us_max) {
            return Admission::Refuse(["bandwidth", "operation"][index]);
        }
        for (limit, cost) in limits.iter_mut().zip(costs) {
            limit.bucket.take(cost, now_us);
        }
        match waits_us[0].max(waits_us[1]) {
            0 => Admission::Start,
            wait_us => Admission::Wait(Reservation(positions), wait_us),
        }
    }

    /// Takes bandwidth tokens to prefetch up to `count` blocks. Returns how many are admitted.
    pub(crate) fn admit_prefetch(&self, block_bytes: u64, count: usize, now_us: u64) -> usize {
        let mut bucket = self.prefetches.lock();
        let mut is_admitted = |_: &usize| {
            let position = bucket.end_of_line();
            let is_due = bucket.wait_us(position, now_us) == 0;
            bucket.take(block_bytes * u64::from(is_due), now_us);
            is_due
        };
        (0..count).take_while(&mut is_admitted).count()
    }

    /// Returns the microseconds until a waiting request may start, at the present rates.
    pub(crate) fn wait_us(&self, reservation: Reservation, now_us: u64) -> u64 {
        let mut limits = self.limits.lock();
        let waits_us = (limits.iter_mut().zip(reservation.0))
            .filter_map(|(limit, position)| Some(limit.bucket.wait_us(position?, now_us)));
        waits_us.max().unwrap_or(0)
    }

    /// Gives back the cost of a waiting request that will not start. It still counts as demand.
    pub(crate) fn cancel(&self, cost: Cost) {
        for (limit, cost) in self.limits.lock().iter_mut().zip([cost.bytes, cost.keys]) {
            limit.bucket.refund(cost);
        }
    }

    /// Gives back the bytes of blocks that were missing in a get, or present in a put.
    pub(crate) fn refund_unmoved(&self, bytes: u64) {
        if bytes > 0 && self.is_limited.load(Ordering::Relaxed) {
            let limit = &mut self.limits.lock()[0];
            limit.bucket.refund(bytes);
            limit.demand.requested = limit.demand.requested.saturating_sub(bytes);
        }
    }

    pub(crate) fn take_demand(&self, now_us: u64) -> [Demand; 2] {
        self.limits.lock().each_mut().map(|limit| Demand {
            debt: limit.bucket.balance(now_us).min(0).unsigned_abs(),
            ..std::mem::take(&mut limit.demand)
        })
    }
}
