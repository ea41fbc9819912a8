//! Lists the cache blocks of some groups on all their owners to find the missing ones.

use std::collections::{BTreeMap, HashSet};

use holdfast_engine::SpaceSpec;
use holdfast_wire::{BlockId, ListRequest, ListedBlock, bitmap_get, bitmap_set, group_of};

use super::plan::{Lost, Plan, SurveyedSpace};
use super::request::{SurveyRequest, Surveyed};
use super::row::{Action, Holding, Rules, judge};
use crate::repair::delete_log::Gap;
use crate::repair::delete_log::apply::drop_writes;
use crate::repair::listing::listed;
use crate::repair::peer_connection::{PeerConnection, PeerError};
use crate::server::shared::Shared;

/// The most chunks that are compared at once (about 50 MB), unless a single group has more.
const HOLDINGS_MAX: usize = 1 << 20;
/// The blocks per list page. The listing node's engine is locked while it fills a page.
const PAGE_BLOCKS: u32 = 4096;

/// What surveys keep between their calls.
pub(super) struct State {
    pub(super) plan: Plan,
    /// Groups that one call of a survey looks at.
    groups_at_once: usize,
    /// The peers whose delete logs this node read with a gap. Cleared at the end of a survey.
    pub(super) doubtful: Vec<(u64, Gap)>,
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

/// One survey step, which lists the cache blocks of some groups on all their owners.
pub(super) struct Survey<'a> {
    shared: &'a Shared,
    request: &'a SurveyRequest,
    group_count: u32,
    own_node: u16,
}

/// What the owners of some groups hold.
#[derive(Default)]
struct Look {
    holdings: Vec<Holding>,
    /// The owners that did not respond.
    unheard: HashSet<u16>,
    dropped: u64,
}

impl<'a> Survey<'a> {
    pub(super) fn new(shared: &'a Shared, request: &'a SurveyRequest) -> Self {
        let own = request.own_index(shared);
        Self {
            shared,
            request,
            group_count: request.group_count(),
            // If the map does not list this node, use an index that owns no group.
            own_node: own.map_or(u16::MAX, |own| own as u16),
        }
    }

    /// Compares as many groups as fit in memory at once, and plans the missing chunks.
    pub(super) fn run(&self, state: &mut State) -> Surveyed {
        let groups = self.request.first_group..self.group_count;
        let wanted = groups.filter(|group| bitmap_get(&self.request.groups, *group as usize));
        let wanted: Vec<u32> = wanted.filter(|_| !self.request.spaces.is_empty()).collect();
        loop {
            let groups = &wanted[..state.groups_at_once.min(wanted.len())];
            let Some(mut look) = self.look(groups) else {
                state.groups_at_once = groups.len() / 2;
                continue;
            };
            if look.holdings.len() < HOLDINGS_MAX / 4 {
                state.groups_at_once = state.groups_at_once.saturating_mul(2);
            }
            self.judge_all(&mut look, state);
            return Surveyed {
                next_group: wanted.get(groups.len()).copied().unwrap_or(0),
                missing: 0,
                dropped: look.dropped,
                unheard: look.unheard.len() as u64,
            };
        }
    }

    /// Returns a node's position among a group's owners, for the widest redundancy scheme.
    fn place(&self, group: u32, node: u16) -> Option<usize> {
        (self.row(group).iter()).position(|owner| *owner == i32::from(node))
    }

    fn row(&self, group: u32) -> &[i32] {
        self.request.rows(group).0
    }

    /// Lists the groups on every owner. Returns `None` if there are too many chunks to compare.
    fn look(&self, groups: &[u32]) -> Option<Look> {
        let mut look = Look::default();
        if groups.is_empty() {
            return Some(look);
        }
        let owners = groups.iter().flat_map(|group| self.row(*group));
        let owners: HashSet<i32> = owners.copied().filter(|owner| *owner >= 0).collect();
        let mut owners: Vec<u16> = owners.into_iter().map(|owner| owner as u16).collect();
        owners.sort_unstable();
        for node in owners {
            if node == self.own_node {
                continue;
            }
            let before = look.holdings.len();
            let is_up = self.request.up[usize::from(node)];
            if !is_up || self.ask(node, groups, &mut look).is_err() {
                look.holdings.truncate(before);
                look.unheard.insert(node);
            }
            if look.holdings.len() > HOLDINGS_MAX && groups.len() > 1 {
                return None;
            }
        }
        // List this node last, so that concurrent writes do not appear to be missing here.
        self.add_own(groups, &mut look);
        Some(look)
    }

    fn bitmap(&self, groups: &[u32], node: u16) -> Vec<u8> {
        let mut bitmap = vec![0; self.group_count.div_ceil(8) as usize];
        for group in groups {
            if self.place(*group, node).is_some() {
                bitmap_set(&mut bitmap, *group as usize);
            }
        }
        bitmap
    }

    fn ask(&self, node: u16, groups: &[u32], look: &mut Look) -> Result<(), PeerError> {
        let peer = &self.request.nodes[usize::from(node)];
        // Each owner gets its own timeout, so that one hung owner cannot make the others time out.
        let now_us = self.shared.clock.monotonic_us();
        let deadline_us = now_us + u64::from(self.request.deadline_ms) * 1000;
        let mut connection = PeerConnection::open(self.shared, peer, deadline_us)?;
        let delete_log = &self.shared.delete_log;
        look.dropped +=
            delete_log.read_from(self.shared, &mut connection, peer.node, Gap::WhileServing)?;
        let mut request = ListRequest {
            cursor: 0,
            limit: PAGE_BLOCKS,
            group_count: self.group_count,
            groups: self.bitmap(groups, node),
        };
        loop {
            let page = connection.list(&request)?;
            for block in &page.blocks {
                self.add(node, block, look);
            }
            request.cursor = page.next;
            if page.next == 0 || look.holdings.len() > HOLDINGS_MAX && groups.len() > 1 {
                return Ok(());
            }
        }
    }

    fn add_own(&self, groups: &[u32], look: &mut Look) {
        let bitmap = self.bitmap(groups, self.own_node);
        let (mut cursor, mut page) = (0, Vec::new());
        loop {
            let now_ms = self.shared.clock.monotonic_ms();
            cursor = self.shared.engine.list(
                cursor,
                PAGE_BLOCKS as usize,
                self.group_count,
                &|group| bitmap_get(&bitmap, group as usize),
                now_ms,
                &mut page,
            );
            for block in page.drain(..) {
                self.add(self.own_node, &listed(&block), look);
            }
            if cursor == 0 {
                return;
            }
        }
    }

    /// Records a listed block, if `node` is this one or one of the block's holders.
    fn add(&self, node: u16, block: &ListedBlock, look: &mut Look) {
        let Some(space) = self.request.spaces.get(&block.space) else {
            return;
        };
        let SpaceSpec {
            tenant,
            block_bytes,
            ..
        } = space.spec;
        let group = group_of(&block.id, self.group_count);
        let place = self.place(group, node);
        let counts = |place: &usize| node == self.own_node || *place < space.holders().into();
        let Some(place) = place.filter(counts) else {
            return;
        };
        if (tenant, block_bytes) != (block.tenant, block.block_bytes) {
            return;
        }
        look.holdings.push(Holding {
            id: block.id,
            space: block.space,
            place: place as u8,
            is_deleted: false,
            node,
            crc: block.crc,
            write_id: block.write_id,
            position: block.position,
            ttl_left_ms: block.ttl_left_ms,
        });
    }

    fn judge_all(&self, look: &mut Look, state: &mut State) {
        let key = |holding: &Holding| (holding.space, holding.id, holding.place);
        look.holdings.sort_unstable_by_key(key);
        // A block that is both in memory and on flash is listed twice.
        look.holdings.dedup_by_key(|holding| key(holding));
        self.mark_deleted(&mut look.holdings);
        let same = |a: &Holding, b: &Holding| (a.space, a.id) == (b.space, b.id);
        for node in &self.request.nodes {
            if let Some(gap) = self.shared.delete_log.take_gap(node.node) {
                state.doubtful.push((node.node, gap));
            }
        }
        let mut drops: BTreeMap<u32, Vec<(BlockId, u32)>> = BTreeMap::new();
        for row in look.holdings.chunk_by(same) {
            let space = &self.request.spaces[&row[0].space];
            if let Some(own) = self.judge(row, space, &look.unheard, state) {
                let writes = drops.entry(own.space).or_default();
                writes.push((own.id, own.write_id));
            }
        }
        for (space, writes) in drops {
            look.dropped += drop_writes(self.shared, space, &writes);
        }
    }

    /// Marks the holdings whose writes appear in the delete log of any owner.
    fn mark_deleted(&self, holdings: &mut [Holding]) {
        self.shared.delete_log.each(|deleted| {
            let key = |holding: &Holding| (holding.space, holding.id);
            let wanted = (deleted.space, deleted.id);
            let from = holdings.partition_point(|holding| key(holding) < wanted);
            let row = holdings[from..].iter_mut();
            for holding in row.take_while(|holding| key(holding) == wanted) {
                holding.is_deleted |= holding.write_id == deleted.write_id;
            }
        });
    }

    /// Plans the rebuild of one block, if needed. Returns this node's chunk if it must be dropped.
    fn judge<'r>(
        &self,
        row: &'r [Holding],
        space: &SurveyedSpace,
        unheard: &HashSet<u16>,
        state: &mut State,
    ) -> Option<&'r Holding> {
        let group = group_of(&row[0].id, self.group_count);
        let own_place = self.place(group, self.own_node)? as u8;
        let own = row.iter().find(|holding| holding.place == own_place);
        let is_moving = self.request.rows(group).1.iter().any(|node| *node >= 0);
        if own_place >= space.holders() {
            // This node gets no deletes for the block, which would return if it moved up again.
            let has_moved_up = |own: &&Holding| self.shared.route().owns(&own.id, space.holders());
            return own.filter(|own| !is_moving && !has_moved_up(own));
        }
        let is_single = space.owners == 1;
        if (is_single && is_moving) || self.shared.is_dropped(space.spec.space) {
            return None;
        }
        let mut owners = self.row(group).iter().take(space.holders().into());
        let is_heard = |owner: &i32| *owner >= 0 && !unheard.contains(&(*owner as u16));
        let is_doubtful = |owner: &i32| {
            let node = self.request.nodes.get(*owner as usize);
            // An only copy is not dropped merely because other tenants delete a lot.
            let counts = |gap: Gap| !is_single || gap == Gap::OnReturn;
            let mut gaps = state.doubtful.iter();
            node.is_some_and(|node| gaps.any(|(peer, gap)| *peer == node.node && counts(*gap)))
        };
        let rules = Rules {
            own_place,
            data: space.data,
            is_stand_in: own_place >= space.owners,
            all_heard: owners.clone().all(is_heard),
            in_doubt: owners.any(|owner| is_heard(owner) && is_doubtful(owner)),
        };
        // A deleted chunk may have been copied here from a node that had missed the delete.
        let deleted = own.filter(|own| own.is_deleted);
        match judge(row, &rules) {
            Action::Nothing => deleted,
            Action::Rebuild { spare, replaces } => {
                let others = row.iter();
                let others: Vec<_> = others
                    .filter(|holding| holding.place != own_place && !holding.is_deleted)
                    .collect();
                let own = own.filter(|_| replaces);
                let mut lost = Lost::new(&others, own, own_place, space.data);
                lost.spare = spare;
                state.plan.push(lost);
                deleted
            }
            Action::DropLeftover => {
                own.filter(|own| self.is_older(own, self.request.leftover_after_ms))
            }
            Action::DropDoubtful | Action::DropReturned => own,
        }
    }

    fn is_older(&self, own: &Holding, age_ms: u64) -> bool {
        let mut found = Vec::new();
        let now_ms = self.shared.clock.monotonic_ms();
        let engine = &self.shared.engine;
        engine.stat(own.space, &[own.id], now_ms, &mut found);
        found
            .pop()
            .flatten()
            .is_some_and(|stat| stat.age_ms >= age_ms)
    }
}
