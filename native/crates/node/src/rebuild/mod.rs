//! Making lost chunks anew.
//!
//! A node surveys its groups: it compares what their owners hold, finds out which chunks it lacks
//! itself, and plans to make them from those of others, the most endangered blocks first. Then it
//! works the plan off step by step. Whole copies are made anew in the same way, from one other.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_wire::TICKET_BYTES;
use parking_lot::Mutex;

use self::batch::Maker;
use self::plan::Plan;
use self::survey::Survey;
use crate::link::Peer;
use crate::route::check_bitmap;
use crate::{Node, NodeError};

mod batch;
mod chunk;
mod plan;
mod row;
mod survey;

pub use self::plan::SurveyedSpace;

/// Read from others at a time, bytes, unless one block takes more.
const BATCH_BYTES: u64 = 4 << 20;

/// Which groups to look at, and who owns them.
#[derive(Debug, Clone)]
pub struct SurveyRequest {
    /// The nodes of the map, this one too.
    pub nodes: Vec<Peer>,
    /// For each of them whether it may be asked.
    pub up: Vec<bool>,
    /// Owners of each group at most.
    pub width: u32,
    /// `group_count` rows of `width` places in `nodes`, -1 for none: a group's owners in order.
    pub owners: Vec<i32>,
    /// Likewise, of a group that moves, others that still hold parts of its durable blocks. Only
    /// those are looked at in such a group, and this node has taken over all that it can.
    pub previous: Vec<i32>,
    /// Bit g of byte g / 8 is set when group g is to be looked at.
    pub groups: Vec<u8>,
    /// 0 to begin, then what the call before returned.
    pub first_group: u32,
    /// Spaces by number; blocks of others are left alone.
    pub spaces: HashMap<u32, SurveyedSpace>,
    /// Chunks of which too few are left to read their block are dropped when they are older than
    /// this, milliseconds.
    pub leftover_after_ms: u64,
    /// Those of durable blocks, when every survey for so long has found them so, milliseconds.
    /// Longer than any put may take.
    pub torn_after_ms: u64,
    /// Time after which an owner counts as unheard, milliseconds; each has as much.
    pub deadline_ms: u32,
}

/// What one call of [`Node::survey`] found.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Surveyed {
    /// Where the next call goes on; 0 at the end.
    pub next_group: u32,
    /// Chunks that are missing here and can be made anew, since the survey began.
    pub missing: u64,
    /// Chunks dropped by this call: nobody could read their blocks, or they had been deleted.
    pub dropped: u64,
    /// Owners that could not be asked.
    pub unheard: u64,
    /// Durable blocks that are not accounted for: this node lacks its part, or too few chunks are
    /// left with their owners and nodes that are away may have the rest.
    pub short: u64,
}

/// What one call of [`Node::rebuild`] did.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rebuilt {
    /// Chunks that the plan still has.
    pub planned: u64,
    /// Chunks that were made anew.
    pub chunks: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Payload that was read from others for them.
    pub bytes_read: u64,
    /// Chunks that could not be made now: others were not there, or changed meanwhile.
    pub failed: u64,
    /// Chunks that were left out because something else would be evicted for them.
    pub no_room: u64,
}

/// What a node knows of what it lacks.
#[derive(Default)]
pub(crate) struct Rebuild {
    state: Mutex<State>,
    missing: AtomicU64,
}

struct State {
    plan: Plan,
    /// Groups that one call of a survey looks at.
    groups_at_once: usize,
    /// Nodes that forgot deletes before this one heard of them, as long as a survey goes on.
    doubtful: Vec<u64>,
    /// Where chunks are read to; kept until the plan is done, because new memory costs as much time
    /// as reading into it.
    memory: Vec<u8>,
}

impl Default for State {
    fn default() -> Self {
        Self {
            plan: Plan::default(),
            groups_at_once: usize::MAX,
            doubtful: Vec::new(),
            memory: Vec::new(),
        }
    }
}

impl Rebuild {
    /// Chunks that are missing here, as far as is known. Never waits.
    pub(crate) fn missing(&self) -> u64 {
        self.missing.load(Ordering::Relaxed)
    }
}

impl Node {
    /// Looks for chunks that this node lacks and others can give back, in as many groups as can be
    /// compared at once. Drops what nobody can read any more, and what was deleted while this node
    /// was away. Blocks the calling thread; [`Node::rebuild`] works off what the last survey found.
    ///
    /// # Errors
    /// [`NodeError::Bitmap`] for a wrong bitmap, [`NodeError::Owners`] for a table of owners that
    /// does not fit.
    pub fn survey(&self, request: &SurveyRequest) -> Result<Surveyed, NodeError> {
        let group_count = (request.owners.len() / request.width.max(1) as usize) as u32;
        check_bitmap(group_count, &request.groups)?;
        let nodes = request.nodes.len();
        let names = |index: &i32| *index < nodes as i32;
        let fits = request.width > 0
            && request.up.len() == nodes
            && request.previous.len() == request.owners.len()
            && request.owners.iter().chain(&request.previous).all(names);
        if !fits {
            return Err(NodeError::Owners { group_count, nodes });
        }
        let state = &mut *self.rebuild.state.lock();
        if request.first_group == 0 {
            state.plan.begin(&request.nodes);
        }
        // Some may have been created since the survey began.
        state.plan.spaces.extend(&request.spaces);
        let mut surveyed = Survey::new(&self.shared, request, group_count).run(state);
        if surveyed.next_group == 0 {
            state.plan.arrange();
            state.doubtful.clear();
            self.shared.torn.end_survey();
        }
        surveyed.missing = state.plan.len();
        self.rebuild
            .missing
            .store(surveyed.missing, Ordering::Relaxed);
        Ok(surveyed)
    }

    /// Makes chunks anew that the last survey found missing, the most endangered first, until about
    /// `bytes_max` bytes were read for them or the time is over. Blocks the calling thread.
    pub fn rebuild(
        &self,
        ticket: &[u8; TICKET_BYTES],
        bytes_max: u64,
        deadline_ms: u32,
    ) -> Rebuilt {
        let state = &mut *self.rebuild.state.lock();
        let clock = &self.shared.clock;
        let deadline_us = clock.monotonic_us() + u64::from(deadline_ms) * 1000;
        let peers = state.plan.peers.clone();
        let mut maker = Maker::new(&self.shared, peers, ticket, deadline_us);
        let mut rebuilt = Rebuilt::default();
        let first = state.plan.take(BATCH_BYTES.min(bytes_max));
        let mut next = first.map(|(space, lost)| maker.begin(space, lost));
        while let Some(mut batch) = next {
            maker.read(&mut batch, &mut state.memory, &mut rebuilt);
            let goes_on = rebuilt.bytes_read < bytes_max && clock.monotonic_us() < deadline_us;
            let bytes = BATCH_BYTES.min(bytes_max.saturating_sub(rebuilt.bytes_read));
            let more = goes_on.then(|| state.plan.take(bytes)).flatten();
            // Others send what the next batch takes while this one is made.
            next = more.map(|(space, lost)| maker.begin(space, lost));
            let tenant = batch.tenant();
            if !maker.make(batch, &state.memory, &mut rebuilt) {
                rebuilt.no_room += state.plan.leave_out(tenant);
            }
        }
        rebuilt.planned = state.plan.planned();
        if rebuilt.planned == 0 {
            state.memory = Vec::new();
        }
        let missing = state.plan.len();
        self.rebuild.missing.store(missing, Ordering::Relaxed);
        rebuilt
    }
}
