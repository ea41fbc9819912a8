//! Deferred retries of puts and deletes. A key is deferred when an owner rejects it because the
//! owner's cluster map differs from the client's. It is also deferred when an owner is still busy
//! with a put that this client has interrupted, and when a holder has just failed.
//!
//! A node with an older map catches up within milliseconds, so the key is retried with exponential
//! backoff. If the node's map is newer, the key waits for that map and goes to the owners in it.
//! The write id stays the same, so a replica that was stored in the meantime is reported as
//! present. At the deadline a deferred key ends with the responses that it has.

use std::sync::Arc;

use holdfast_wire::KeyStatus;

use super::operation::Running;
use super::request::Request;
use crate::cluster::view::ClusterView;

/// The backoff before the first retry, in milliseconds. It doubles with each retry.
const PAUSE_MS_MIN: u64 = 2;
/// The backoff doubles this many times, up to 128 ms, so that a lagging node is not flooded.
const PAUSE_DOUBLINGS_MAX: u32 = 6;
/// The most retries of a key with `KeyState::cut` set. Together they take about a second. After
/// that, the client assumes that `Busy` means another writer, and `Unreachable` a dead node.
const BUSY_TRIES_MAX: u32 = 12;

impl Running {
    /// Returns the pause in milliseconds before the deferred keys are retried, or `None` if no new
    /// timer is needed. Keys that wait for a newer map are retried when it arrives.
    pub(crate) fn begin_backoff(&mut self, epoch: u64) -> Option<u64> {
        if self.is_retry_scheduled || !self.deferred.iter().any(|key| self.may_retry(*key, epoch)) {
            return None;
        }
        self.is_retry_scheduled = true;
        self.tries += 1;
        Some(PAUSE_MS_MIN << (self.tries - 1).min(PAUSE_DOUBLINGS_MAX))
    }

    /// Switches to the newest map, and returns the deferred keys that need not wait any longer.
    pub(crate) fn take_due_keys(&mut self, cluster: &mut ClusterView) -> Vec<u32> {
        self.is_retry_scheduled = false;
        cluster.reroute(&mut self.map);
        let deferred = std::mem::take(&mut self.deferred).into_iter();
        let (due, kept): (Vec<u32>, _) =
            deferred.partition(|key| self.may_retry(*key, cluster.epoch()));
        self.deferred = kept;
        for key in &due {
            self.start_over(*key);
        }
        due
    }

    /// Defers keys if the map lists too few owners for the erasure code. Such a map predates the
    /// space, so a newer one must exist. Returns whether the keys were deferred.
    pub(crate) fn awaits_wider_map(&mut self, keys: &[u32], cluster: &mut ClusterView) -> bool {
        let shards = self.stripes.as_ref().map_or(0, |it| it.scheme.shards());
        if self.map.width < shards
            && let Some(map) = cluster.map().filter(|it| it.width > self.map.width)
        {
            self.map = Arc::clone(map);
        }
        if self.map.width >= shards {
            return false;
        }
        cluster.set_stale(true);
        self.awaited_epoch = self.map.epoch + 1;
        for key in keys {
            let state = &mut self.keys[*key as usize];
            state.seen.add(KeyStatus::NotOwner);
            state.awaits_map = true;
            self.deferred.push(*key);
        }
        true
    }

    /// Records a `NotOwner` response, and marks the key for a retry if differing maps caused it.
    pub(crate) fn note_not_owner(&mut self, node: u64, key: u32, request: &Request) {
        let (asked, answered) = (request.map_epoch, request.response_epoch);
        let id = self.ids[key as usize];
        if asked == answered
            // The node is a previous owner, which got the delete only because it may hold a copy.
            || (asked == self.map.epoch && !self.map.is_owner(&id, self.holders(), node))
        {
            return;
        }
        let state = &mut self.keys[key as usize];
        state.declined = true;
        if answered > asked {
            state.awaits_map = true;
            self.awaited_epoch = self.awaited_epoch.max(answered);
        }
    }

    /// Whether a key that has all its responses should be retried.
    pub(crate) fn should_defer(&self, key: u32, merged: KeyStatus) -> bool {
        use KeyStatus::{Busy, Hit, Miss, NotOwner, Present, Stored, Unreachable};
        let state = &self.keys[key as usize];
        let again = match merged {
            _ if state.has_lost_holder => true,
            // The node is probably busy with this client's own interrupted put, because it has not
            // yet noticed that the old connection was closed.
            Busy => state.cut && self.tries < BUSY_TRIES_MAX,
            // Enough owners of the stripe may reconnect shortly.
            Unreachable if state.cut => self.tries < BUSY_TRIES_MAX,
            Hit | Miss | NotOwner | Present | Stored | Unreachable => state.declined,
            // A retry cannot change a more severe status, whatever one more replica answers.
            _ => false,
        };
        again && self.ending.is_none()
    }

    fn may_retry(&self, key: u32, epoch: u64) -> bool {
        !self.keys[key as usize].awaits_map || epoch >= self.awaited_epoch
    }

    /// Resets a key so that every owner is asked again. Earlier stores and deletes still count.
    fn start_over(&mut self, key: u32) {
        let state = &mut self.keys[key as usize];
        state.seen = state.seen.done();
        state.declined = false;
        state.has_lost_holder = false;
        state.awaits_map = false;
        if let Some(stripes) = &mut self.stripes {
            stripes.keys[key as usize].start_over();
            state.cut = false;
        }
    }
}
