//! Rebuilds lost chunks and replicas.
//!
//! A survey compares what the owners of some groups hold and plans what this node must rebuild,
//! starting with the blocks that have the least redundancy left. The node then executes the plan in
//! steps. A replica is copied from one other owner.
//!
//! This survey covers cache spaces. Durable spaces have their own (`crate::durable`), whose plan
//! the same code executes.

use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_wire::TICKET_BYTES;
use parking_lot::Mutex;

use self::batch::Rebuilder;
use self::plan::{Lost, Plan};
use self::request::{Rebuilt, SurveyRequest, Surveyed};
use self::survey::{State, Survey};
use crate::server::shared::Shared;
use crate::{Node, NodeError};

mod batch;
mod chunk;
pub(crate) mod plan;
pub(crate) mod request;
mod row;
mod survey;

/// The bytes that one batch reads from peers, unless a single block needs more.
const BATCH_BYTES: u64 = 4 << 20;

/// The state of the rebuild of cache spaces: the plan, and the count of missing chunks.
#[derive(Default)]
pub(crate) struct Rebuild {
    state: Mutex<State>,
    missing: AtomicU64,
}

impl Rebuild {
    /// Returns the number of chunks that are known to be missing. It takes no lock.
    pub(crate) fn missing(&self) -> u64 {
        self.missing.load(Ordering::Relaxed)
    }
}

impl Node {
    /// Finds the chunks that this node lacks and can rebuild, in as many groups as fit into one
    /// step. Drops unrecoverable chunks, and blocks whose deletes this node missed. Blocks the
    /// calling thread. [`Node::rebuild`] then executes the resulting plan.
    ///
    /// # Errors
    /// [`NodeError::Bitmap`] for a wrong bitmap, [`NodeError::Owners`] for an invalid owner table.
    pub fn survey(&self, request: &SurveyRequest) -> Result<Surveyed, NodeError> {
        request.check()?;
        let state = &mut *self.rebuild.state.lock();
        if request.first_group == 0 {
            state.plan.begin(&request.nodes);
        }
        // Spaces may have been created since the survey began.
        state.plan.spaces.extend(&request.spaces);
        let mut surveyed = Survey::new(&self.shared, request).run(state);
        if surveyed.next_group == 0 {
            state.plan.arrange();
            state.doubtful.clear();
        }
        surveyed.missing = state.plan.len();
        self.rebuild
            .missing
            .store(surveyed.missing, Ordering::Relaxed);
        Ok(surveyed)
    }

    /// Rebuilds chunks that the last survey found missing, the most endangered first, until about
    /// `bytes_max` bytes were read for them or the time is over. Blocks the calling thread.
    pub fn rebuild(
        &self,
        ticket: &[u8; TICKET_BYTES],
        bytes_max: u64,
        deadline_ms: u32,
    ) -> Rebuilt {
        let state = &mut *self.rebuild.state.lock();
        let (rebuilt, _) = (state.plan).work_off(&self.shared, ticket, bytes_max, deadline_ms);
        let missing = state.plan.len();
        self.rebuild.missing.store(missing, Ordering::Relaxed);
        rebuilt
    }
}

impl Plan {
    /// Makes planned chunks until about `bytes_max` bytes were read or the time is over. Returns
    /// the counts, and the chunks that were tried.
    pub(crate) fn work_off(
        &mut self,
        shared: &Shared,
        ticket: &[u8; TICKET_BYTES],
        bytes_max: u64,
        deadline_ms: u32,
    ) -> (Rebuilt, Vec<Lost>) {
        let clock = &shared.clock;
        let deadline_us = clock.monotonic_us() + u64::from(deadline_ms) * 1000;
        let mut rebuilder = Rebuilder::new(shared, self.peers.clone(), ticket, deadline_us);
        let (mut rebuilt, mut tried) = (Rebuilt::default(), Vec::new());
        let first = self.take(BATCH_BYTES.min(bytes_max));
        let mut next = first.map(|(space, lost)| rebuilder.begin(space, lost));
        while let Some(mut batch) = next {
            rebuilder.read(&mut batch, &mut self.memory, &mut rebuilt);
            let goes_on = rebuilt.bytes_read < bytes_max && clock.monotonic_us() < deadline_us;
            let bytes = BATCH_BYTES.min(bytes_max.saturating_sub(rebuilt.bytes_read));
            let more = goes_on.then(|| self.take(bytes)).flatten();
            // Request the next batch now, so that peers send it while this one is decoded.
            next = more.map(|(space, lost)| rebuilder.begin(space, lost));
            if !rebuilder.make(&batch, &self.memory, &mut rebuilt) {
                rebuilt.no_space += self.leave_out(batch.tenant());
            }
            tried.extend(batch.into_lost());
        }
        rebuilt.planned = self.planned();
        if rebuilt.planned == 0 {
            self.memory = Vec::new();
        }
        (rebuilt, tried)
    }
}
