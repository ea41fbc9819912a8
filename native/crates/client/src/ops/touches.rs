//! Keeps all replicas and chunks of a block equally young.
//!
//! A read marks only what it fetches as recently used. The other replicas, and the parity chunks,
//! would be evicted first, and the most used prompts would not survive the loss of a node. The
//! client therefore *touches* them: it asks their nodes to mark them as used too.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use holdfast_wire::limits::KEYS_PER_REQUEST_MAX;
use holdfast_wire::{BlockId, EXISTS_PREFETCHES, EXISTS_TOUCHES, KeyStatus};

use super::operation::Running;
use super::request::{Request, RequestKind};
use crate::connection::pool::ConnectionPool;
use crate::ops::kind::OperationKind;

/// The touches are sent once so many block ids are collected for one node.
const TOUCH_KEYS: usize = 256;
/// Fewer are sent after this time.
const TOUCH_AFTER: Duration = Duration::from_millis(100);
const TOUCH_DEADLINE: Duration = Duration::from_secs(5);

/// The touches that have not been sent yet.
#[derive(Default)]
pub(crate) struct Touches {
    /// Block ids by node and space.
    ids: HashMap<(u64, u32), Vec<BlockId>>,
    due: Option<Instant>,
}

impl Touches {
    /// Collects the owners that a finished operation did not ask for the blocks that it used.
    pub(crate) fn collect(&mut self, running: &Running, pool: &mut ConnectionPool) {
        let is_use = match running.kind {
            OperationKind::Exists => matches!(running.argument, EXISTS_TOUCHES | EXISTS_PREFETCHES),
            kind => kind == OperationKind::Get,
        };
        let owners = running.copies.min(running.map.width);
        // Durable replicas are never evicted from flash.
        if !is_use || owners < 2 || (running.durable.is_some() && running.stripes.is_none()) {
            return;
        }
        let mut is_full = false;
        for (key, id) in running.ids.iter().enumerate() {
            if running.statuses[key] != KeyStatus::Hit {
                continue;
            }
            for ordinal in (0..owners).filter(|it| !running.has_asked(key, *it)) {
                let candidate = running.map.candidate(id, owners, ordinal).flatten();
                if let Some(node) = candidate.filter(|node| pool.usable(*node)) {
                    let ids = self.ids.entry((node, running.space)).or_default();
                    ids.push(*id);
                    is_full |= ids.len() >= TOUCH_KEYS;
                }
            }
        }
        if is_full {
            self.send(pool);
        } else if !self.ids.is_empty() {
            self.due.get_or_insert_with(|| Instant::now() + TOUCH_AFTER);
        }
    }

    /// Returns when [`Touches::send`] is due.
    pub(crate) fn next_timer(&self) -> Option<Instant> {
        self.due
    }

    pub(crate) fn send(&mut self, pool: &mut ConnectionPool) {
        self.due = None;
        let deadline = Instant::now() + TOUCH_DEADLINE;
        for ((node, space), ids) in self.ids.drain() {
            for ids in ids.chunks(KEYS_PER_REQUEST_MAX as usize) {
                let mut request = Request::own(RequestKind::Touch, space, deadline);
                (request.ids, request.argument) = (ids.to_vec(), EXISTS_TOUCHES);
                pool.submit_connecting(node, request);
            }
        }
    }
}

impl Running {
    /// Whether a read has asked a key's owner. Replicas are asked in order.
    fn has_asked(&self, key: usize, ordinal: usize) -> bool {
        match &self.stripes {
            Some(stripes) => stripes.is_asked(key, ordinal),
            None => ordinal < usize::from(self.keys[key].next),
        }
    }
}
