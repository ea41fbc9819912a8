//! Rebuilds lost chunks and replicas.
//!
//! A survey compares what the owners of some groups hold and plans what this node must rebuild,
//! starting with the blocks that have the least redundancy left. The node then executes the plan in
//! steps. A replica is copied from one other owner.
//!
//! This survey covers cache spaces. Durable spaces have their own (`crate::durable`), whose plan
//! the same code executes.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_wire::TICKET_BYTES;
use parking_lot::Mutex;

use self::batch::Rebuilder;
use self::survey::Survey;
use crate::repair::delete_log::Gap;
use crate::repair::peer_connection::Peer;
use crate::server::route::check_bitmap;
use crate::server::shared::Shared;
use crate::{Node, NodeError};

mod batch;
mod chunk;
mod plan;
mod row;
mod survey;

pub use self::plan::SurveyedSpace;
pub(crate) use self::plan::{Lost, Plan, Source};

/// The bytes that one batch reads from peers, unless a single block needs more.
const BATCH_BYTES: u64 = 4 << 20;

/// The groups to survey, and the parts of the cluster map that describe their owners.
#[derive(Debug, Clone)]
pub struct SurveyRequest {
    /// The nodes of the map, this one too.
    pub nodes: Vec<Peer>,
    /// Whether each node in `nodes` is up and may be contacted.
    pub up: Vec<bool>,
    /// The maximum number of owners per group.
    pub width: u32,
    /// Each group's owners in order: `group_count` rows of `width` indices into `nodes`, or -1.
    pub owners: Vec<i32>,
    /// The previous owners of the groups that are moving, in the same layout as `owners`.
    pub previous: Vec<i32>,
    /// The groups to survey, as a bitmap: group g is bit g % 8 of byte g / 8.
    pub groups: Vec<u8>,
    /// 0 for the first call, then the previous call's `next_group`.
    pub first_group: u32,
    /// The spaces to survey, by number. Blocks of other spaces are ignored.
    pub spaces: HashMap<u32, SurveyedSpace>,
    /// The age in milliseconds at which a chunk of a cache block is dropped if too few chunks
    /// remain to decode the block.
    pub leftover_after_ms: u64,
    /// A durable block's chunks are dropped once all surveys have found the block unrecoverable for
    /// this many milliseconds. It must exceed the duration of any put.
    pub torn_after_ms: u64,
    /// The timeout for each owner, in milliseconds.
    pub deadline_ms: u32,
}

impl SurveyRequest {
    pub(crate) fn group_count(&self) -> u32 {
        (self.owners.len() / self.width.max(1) as usize) as u32
    }

    /// The owners of a group, and its previous owners.
    pub(crate) fn rows(&self, group: u32) -> (&[i32], &[i32]) {
        let width = self.width as usize;
        let row = group as usize * width..(group as usize + 1) * width;
        (&self.owners[row.clone()], &self.previous[row])
    }

    pub(crate) fn own_index(&self, shared: &Shared) -> Option<usize> {
        let own = shared.config.identity.node;
        self.nodes.iter().position(|node| node.node == own)
    }

    pub(crate) fn check(&self) -> Result<(), NodeError> {
        let (group_count, nodes) = (self.group_count(), self.nodes.len());
        check_bitmap(group_count, &self.groups)?;
        let names = |index: &i32| *index < nodes as i32;
        let fits = self.width > 0
            && self.up.len() == nodes
            && self.previous.len() == self.owners.len()
            && self.owners.iter().chain(&self.previous).all(names);
        fits.then_some(())
            .ok_or(NodeError::Owners { group_count, nodes })
    }
}

/// What one call of [`Node::survey`] found.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Surveyed {
    /// The `first_group` for the next call, or 0 at the end.
    pub next_group: u32,
    /// Chunks that are missing here and can be rebuilt, since the survey began.
    pub missing: u64,
    /// Chunks that this call dropped because their blocks were unrecoverable or deleted.
    pub dropped: u64,
    /// The number of owners that did not respond.
    pub unheard: u64,
}

/// What one call of [`Node::rebuild`] did.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rebuilt {
    /// The number of chunks that remain in the plan.
    pub planned: u64,
    /// Chunks that were rebuilt.
    pub chunks: u64,
    /// The total size of the rebuilt chunks, in bytes.
    pub bytes: u64,
    /// The payload bytes read from peers.
    pub bytes_read: u64,
    /// Chunks that could not be rebuilt because their sources were unavailable or had changed.
    pub failed: u64,
    /// Chunks that were skipped because there was no room for them without evicting other blocks.
    pub no_space: u64,
}

/// The state of the rebuild of cache spaces: the plan, and the count of missing chunks.
#[derive(Default)]
pub(crate) struct Rebuild {
    state: Mutex<State>,
    missing: AtomicU64,
}

struct State {
    plan: Plan,
    /// Groups that one call of a survey looks at.
    groups_at_once: usize,
    /// The peers whose delete logs this node read with a gap. Cleared at the end of a survey.
    doubtful: Vec<(u64, Gap)>,
}

impl Default for State {
    fn default() -> Self {
        Self {
            plan: Plan::default(),
            groups_at_once: usize::MAX,
            doubtful: Vec::new(),
        }
    }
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
