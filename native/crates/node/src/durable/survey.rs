//! One pass over the durable records of some groups, on every node of the cluster.
//!
//! Nodes list records in the order of their keys, so the pass merges their pages. Every node is
//! asked, and not only the holders: a tombstone may be forgotten only when no node at all still has
//! the block, or that node would bring it back if the group ever returned to it.
//!
//! Invariants:
//! - A key is judged only when the page of every node that responded covers it.
//! - A peer that fails once stays `Unheard` for the rest of the pass.
//! - A node counts with the weakest trust that any of its pages has reported.

use std::collections::HashSet;

use holdfast_quorum::{Fetch, Holder, Poll, Repair, Reply, Rules, holders};
use holdfast_wire::{
    ListedRecord, NodeTrust, Record, RecordKey, RecordsAnswer, RecordsRequest, Stamp, bitmap_get,
};

use crate::repair::peer_connection::{Origin, PeerConnection};
use crate::repair::rebuild::plan::{Lost, Source};
use crate::server::shared::Shared;
use crate::{SurveyRequest, SurveyedSpace};

/// Records that one step asks for, over all nodes.
const STEP_RECORDS: usize = 1 << 17;
/// The minimum and maximum records per page. A node's store is locked while it lists a page.
const PAGE_RECORDS: (usize, usize) = (64, 4096);
/// The minimum age at which a tombstone may be removed. It must exceed the time for which a copy of
/// the deleted block can be in transit; a repair step takes a few seconds at most.
const TOMBSTONE_AGE_S_MIN: u32 = 30;

/// What is known of one node during a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PeerState {
    Unasked,
    /// The node has returned every page so far. The fields are the weakest `NodeTrust` that it has
    /// reported, and whether it has listed all its records.
    Heard(NodeTrust, bool),
    Unheard,
}

/// The work that one survey step found for this node.
#[derive(Default)]
pub(super) struct Findings {
    /// The record changes to apply: the key, the current record and the new record.
    pub(super) changes: Vec<(RecordKey, Record, Record)>,
    pub(super) lost: Vec<Lost>,
    /// Keys that cannot be decided without the nodes that did not answer.
    pub(super) undecided: Vec<RecordKey>,
    /// This node's chunks of blocks that no node can complete.
    pub(super) orphans: Vec<(RecordKey, Record)>,
    /// For each shard of this node that a later owner has too, that owner's node id.
    pub(super) duplicators: Vec<u64>,
    /// Tombstones that are no longer needed, because no node has the block.
    pub(super) useless: Vec<(RecordKey, Stamp)>,
}

/// A survey pass in progress. Every step must be given the same request.
pub(super) struct Pass {
    /// Where the next step begins; `None` at the end.
    next: Option<RecordKey>,
    peers: Vec<PeerState>,
    /// The time after which no node is asked, in monotonic milliseconds.
    until_ms: u64,
}

impl Pass {
    pub(super) fn new(request: &SurveyRequest, until_ms: u64) -> Self {
        let peer = |is_up: &bool| {
            if *is_up {
                PeerState::Unasked
            } else {
                PeerState::Unheard
            }
        };
        Self {
            next: request
                .groups
                .iter()
                .any(|bits| *bits != 0)
                .then(RecordKey::default),
            until_ms,
            peers: request.up.iter().map(peer).collect(),
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.next.is_none()
    }

    /// Nodes that are up and did not answer.
    pub(super) fn unheard(&self, request: &SurveyRequest) -> u64 {
        let peers = self.peers.iter().zip(&request.up);
        peers
            .filter(|it| *it == (&PeerState::Unheard, &true))
            .count() as u64
    }

    /// Reads one page from every node, and decides the keys in the range that all pages share.
    pub(super) fn step(&mut self, shared: &Shared, request: &SurveyRequest) -> Findings {
        let mut findings = Findings::default();
        let Some(own) = request.own_index(shared) else {
            self.next = None;
            return findings;
        };
        let listed = self.next_records(shared, request, Some((own, shared)));
        for row in listed.chunk_by(|one, other| one.1.key == other.1.key) {
            let key = row[0].1.key;
            let space = request.spaces.get(&key.space);
            if let Some(space) = space.filter(|_| !shared.is_dropped(key.space)) {
                self.judge(request, (space, own), row, &mut findings);
            }
        }
        findings
    }

    /// The indices of the nodes that did not answer every page so far.
    pub(super) fn absent(&self) -> impl Iterator<Item = usize> {
        (0..self.peers.len()).filter(|node| self.peers[*node] == PeerState::Unheard)
    }

    /// Reads one page from every node, and returns the records that all pages cover, each with its
    /// node's index. If the caller is a data node, `local` has its index and state.
    pub(super) fn next_records(
        &mut self,
        origin: &dyn Origin,
        request: &SurveyRequest,
        local: Option<(usize, &Shared)>,
    ) -> Vec<(usize, ListedRecord)> {
        let Some(from) = self.next else {
            return Vec::new();
        };
        let own = local.map(|(own, _)| own);
        let limit = (STEP_RECORDS / self.peers.len().max(1)).clamp(PAGE_RECORDS.0, PAGE_RECORDS.1);
        let wanted = RecordsRequest {
            from,
            limit: limit as u32,
            group_count: request.group_count(),
            groups: request.groups.clone(),
        };
        let mut pages = Vec::new();
        // List this node last, so that concurrent writes do not appear to be missing here.
        for node in (0..self.peers.len())
            .filter(|it| Some(*it) != own)
            .chain(own)
        {
            let before = match self.peers[node] {
                PeerState::Heard(_, true) => continue,
                // This node lists its own records even while the map marks it as down.
                PeerState::Unheard if Some(node) != own => continue,
                PeerState::Heard(trust, false) => Some(trust),
                PeerState::Unasked | PeerState::Unheard => None,
            };
            let page = match local {
                Some((own, shared)) if node == own => shared.list_records(&wanted).ok(),
                _ if origin.clock().monotonic_ms() >= self.until_ms => None,
                _ => ask(origin, request, node, &wanted),
            };
            self.peers[node] = PeerState::Unheard;
            pages.extend(page.map(|page| (node, before, page)));
        }
        self.next = pages.iter().filter_map(|(_, _, page)| page.next).min();
        let is_covered = |it: &ListedRecord| self.next.is_none_or(|next| it.key < next);
        let mut listed = Vec::new();
        for (node, before, page) in pages {
            let is_done = page.next.is_none() && page.records.iter().all(is_covered);
            self.peers[node] = PeerState::Heard(least(before, page.trust), is_done);
            let covered = page.records.into_iter().filter(is_covered);
            listed.extend(covered.map(|record| (node, record)));
        }
        if own.is_some_and(|own| self.peers[own] == PeerState::Unheard) {
            // This node's own disk does not answer: nothing can be compared or repaired.
            self.next = None;
            listed.clear();
        }
        listed.sort_by_key(|(_, listed)| listed.key);
        listed
    }

    /// Returns the holders of a group, each with the record that it listed for one key.
    pub(super) fn poll(
        &self,
        request: &SurveyRequest,
        (group, rules): (u32, Rules),
        row: &[(usize, ListedRecord)],
    ) -> Vec<Holder> {
        let (owners, previous) = request.rows(group);
        let mut found = holders(owners, previous, rules.owners, |node| request.up[node]);
        for holder in &mut found {
            if let PeerState::Heard(trust, _) = self.peers[holder.node] {
                let listed = row.iter().find(|(node, _)| *node == holder.node);
                let record = listed.map(|(_, it)| it.record).unwrap_or_default();
                holder.reply = Some(Reply { trust, record });
            }
        }
        found
    }

    fn judge(
        &self,
        request: &SurveyRequest,
        (space, own_node): (&SurveyedSpace, usize),
        row: &[(usize, ListedRecord)],
        findings: &mut Findings,
    ) {
        let key = row[0].1.key;
        let own_listed = row.iter().find(|(node, _)| *node == own_node);
        let record = own_listed.map(|(_, it)| it.record).unwrap_or_default();
        let all_heard = !self.peers.contains(&PeerState::Unheard);
        if all_heard && row.iter().all(|(_, it)| it.record.content.is_none()) {
            let is_old = row.iter().all(|(_, it)| it.age_s >= TOMBSTONE_AGE_S_MIN);
            if is_old && record.is_tombstone() {
                findings.useless.push((key, record.stamp));
            }
            return;
        }
        let (group, rules) = (key.group(request.group_count()), space.rules());
        let holders = &self.poll(request, (group, rules), row);
        let is_own = |holder: &Holder| holder.node == own_node && holder.place.is_some();
        let poll = Poll { rules, holders };
        let Some(own) = holders.iter().position(is_own) else {
            // If the space uses fewer owners than the group has, this node can own the group but
            // receive none of the space's deletes. Apply them here.
            let is_holder = holders.iter().any(|holder| holder.node == own_node);
            if !is_holder && let Some(tombstone) = poll.delete_that_supersedes(record) {
                findings.changes.push((key, record, tombstone));
            }
            return;
        };
        let duplicators = poll.duplicators(own).map(|at| request.nodes[at].node);
        findings.duplicators.extend(duplicators);
        match poll.plan_repair(own) {
            Repair::Nothing => {}
            Repair::Change(to) => findings.changes.push((key, record, to)),
            Repair::Fetch(fetch) => findings.lost.push(lost(key, &poll, own, record, &fetch)),
            Repair::Wait => findings.undecided.push(key),
            Repair::Incomplete if all_heard && holders.iter().all(|it| it.place.is_some()) => {
                findings.orphans.push((key, record));
            }
            Repair::Incomplete => {}
        }
    }

    /// Returns the requested groups for which enough holders responded, in every space.
    pub(super) fn covered(&self, shared: &Shared, request: &SurveyRequest) -> Vec<u32> {
        let own = request.own_index(shared);
        if own.is_none_or(|own| self.peers[own] == PeerState::Unheard) {
            return Vec::new();
        }
        let rules: HashSet<Rules> = request.spaces.values().map(SurveyedSpace::rules).collect();
        let is_covered = |group: &u32| {
            rules.iter().all(|rules| {
                let (rules, holders) = (*rules, &self.poll(request, (*group, *rules), &[]));
                let is_own = |it: &Holder| Some(it.node) == own && it.place.is_some();
                !holders.iter().any(is_own) || Poll { rules, holders }.may_move_on()
            })
        };
        let groups = 0..request.group_count();
        let groups = groups.filter(|group| bitmap_get(&request.groups, *group as usize));
        groups.filter(is_covered).collect()
    }
}

fn ask(
    origin: &dyn Origin,
    request: &SurveyRequest,
    node: usize,
    wanted: &RecordsRequest,
) -> Option<RecordsAnswer> {
    // Each node gets its own timeout, so that one hung node cannot make the others time out.
    let deadline_us = origin.clock().monotonic_us() + u64::from(request.deadline_ms) * 1000;
    let connection = PeerConnection::open(origin, &request.nodes[node], deadline_us);
    connection
        .and_then(|mut connection| connection.list_records(wanted))
        .ok()
}

fn least(before: Option<NodeTrust>, now: NodeTrust) -> NodeTrust {
    let before = before.unwrap_or(now);
    NodeTrust {
        sync: before.sync.min(now.sync),
        has_lease: before.has_lease && now.has_lease,
    }
}

fn lost(key: RecordKey, poll: &Poll<'_>, own: usize, record: Record, fetch: &Fetch) -> Lost {
    let sources = fetch.sources.iter().map(|(at, content)| Source {
        node: poll.holders[*at].node as u16,
        place: poll.holders[*at].place.unwrap_or(u8::MAX),
        crc: content.crc,
        write_id: fetch.digest,
    });
    let (place, data) = (poll.holders[own].place, poll.rules.data as u8);
    let mut lost = Lost::from_sources(key, place.unwrap_or(0), sources.collect(), data);
    lost.spare = fetch.spare as u8;
    lost.replaces = record.content.map(|content| content.crc);
    lost.write_id = fetch.digest;
    lost.stamp = fetch.stamp;
    lost.is_copy = fetch.is_copy;
    // A previous owner with an empty disk responds, but has no copy to hand over.
    let is_redundant =
        poll.unheard() == 0 && fetch.spare + poll.rules.needed() >= poll.rules.owners;
    lost.is_move = poll.holders[own].is_entering && fetch.is_copy && is_redundant;
    lost
}
