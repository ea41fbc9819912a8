//! Applies the results of a request to the keys of its operation.

use holdfast_wire::{KeyStatus, Stamp};

use super::operation::Running;
use super::request::Request;
use crate::connection::interrupted::Interrupted;
use crate::connection::pool::ConnectionPool;
use crate::ops::batches::{Batch, Target};
use crate::ops::kind::OperationKind;

impl Running {
    /// Records the results that a request has. Returns the keys that need another request.
    pub(crate) fn record(
        &mut self,
        node: u64,
        request: &Request,
        pool: &mut ConnectionPool,
    ) -> Vec<u32> {
        let mut unfinished = Vec::new();
        self.bodies.extend(request.body.clone());
        if self.kind == OperationKind::Delete && self.durable.is_none() {
            self.name_silent_holder(node, request, pool);
        }
        for (at, (&key, result)) in request.keys.iter().zip(&request.results).enumerate() {
            let Some(status) = *result else { continue };
            let needs_more = if request.stamp != Stamp::ZERO {
                self.note_durable((node, request), at, status)
            } else if let Some(slot) = request.slot(at) {
                if self.kind.asks_all() {
                    self.record_at_owner((node, request), (slot, key), status, pool);
                    continue;
                }
                self.record_chunk((slot, key), (status, request.sum(at)))
            } else {
                self.record_replica((node, request), key, status, pool)
            };
            if needs_more {
                unfinished.push(key);
            }
            if status == KeyStatus::Hit
                && let Some(entry) = request.stats.get(at)
            {
                self.stats[key as usize].get_or_insert((node, *entry));
            }
        }
        unfinished
    }

    /// Records one replica's result. Returns whether the next replica is to be tried.
    #[inline]
    fn record_replica(
        &mut self,
        (node, request): (u64, &Request),
        key: u32,
        status: KeyStatus,
        pool: &ConnectionPool,
    ) -> bool {
        if self.kind.asks_all() {
            if status == KeyStatus::NotOwner {
                self.note_not_owner(node, key, request);
            } else if status == KeyStatus::Unreachable && !pool.usable(node) {
                self.keys[key as usize].has_lost_holder |= match self.kind {
                    OperationKind::Put => self.has_stand_in(),
                    OperationKind::Delete => self.holders() > 1,
                    _ => false,
                };
            }
            self.count_response(key, status);
            return false;
        }
        if status != KeyStatus::Hit {
            // That the stand-in lacks a block says nothing about its owner.
            if !self.is_stand_in(usize::from(self.keys[key as usize].next).saturating_sub(1)) {
                self.keys[key as usize].seen.add(status);
            }
            if status != KeyStatus::Miss || !self.has_one_candidate() {
                return true;
            }
        }
        self.decide(key, status);
        false
    }

    /// Builds a request for the keys that an interrupted request has no result for. A put keeps
    /// its write id.
    pub(crate) fn resend(&mut self, interrupted: &Interrupted) -> Request {
        let (request, is_ours) = (&interrupted.request, interrupted.is_ours);
        let keys: Vec<u32> = request.without_result(&request.keys).collect();
        let slots = request.without_result(&request.slots).collect();
        for key in &keys {
            self.keys[*key as usize].cut |= is_ours && request.kind.writes();
        }
        let target = Target {
            attempt: (request.stamp != Stamp::ZERO).then_some((request.kind, request.stamp)),
            missed_by: (self.kind == OperationKind::Delete).then_some(request.argument),
            ..Target::new(interrupted.node, None)
        };
        let mut resent = self.request(Batch {
            target,
            keys,
            slots,
        });
        resent.retried = request.retried || !is_ours;
        resent
    }

    /// Starts to end the operation before all its keys are decided.
    pub(crate) fn begin_ending(&mut self, status: KeyStatus) {
        self.ending = Some(status);
        if status == KeyStatus::TimedOut {
            for key in std::mem::take(&mut self.deferred) {
                self.decide_by_responses(key);
            }
        }
        self.deferred.clear();
    }

    /// Decides the remaining keys of an ended operation, except those that are being decoded.
    pub(crate) fn decide_remaining(&mut self, status: KeyStatus) {
        for key in 0..self.keys.len() as u32 {
            if !self.keys[key as usize].decided && !self.is_computing(key) {
                self.keys[key as usize].seen.add(status);
                self.decide_by_responses(key);
            }
        }
    }
}
