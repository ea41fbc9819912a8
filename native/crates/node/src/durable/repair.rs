//! Repair of durable spaces: a survey finds what this node lacks, and repair steps fetch it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use holdfast_tiers::RecordChange;
use holdfast_wire::{Record, RecordKey, Stamp, TICKET_BYTES, bitmap_get};
use parking_lot::Mutex;

use super::survey::{Findings, Pass};
use crate::repair::rebuild::plan::{Lost, Plan};
use crate::server::shared::Shared;
use crate::{Node, NodeError, Rebuilt, SurveyRequest, Surveyed};

/// The limit on tracked chunks of unrecoverable blocks (about 80 MB). Others are tracked later.
const ORPHANS_MAX: usize = 1 << 20;

/// What one call of [`Node::repair`] did.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Repaired {
    /// The counts of the rebuilt copies and chunks.
    pub rebuilt: Rebuilt,
    /// Whether the step only migrated blocks from previous owners, and repaired no loss.
    pub is_move: bool,
    /// The groups of the last survey for which this node now has every acknowledged write. Each
    /// group is reported only once.
    pub complete: Vec<u32>,
}

/// The events that call for a survey ahead of schedule.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RepairNeeds {
    /// Groups in which this node has lost a block, or may have missed a write.
    pub groups: Vec<u32>,
    /// The number of blocks that this node dropped because they could not be read.
    pub damaged: u64,
    /// Whether the number of tombstones exceeds half of its limit.
    pub has_many_tombstones: bool,
}

/// What a node knows of the durable blocks that it lacks.
#[derive(Default)]
pub(crate) struct RepairState {
    state: Mutex<State>,
    /// The number of missing copies and chunks, excluding those that rebalancing will bring.
    missing: AtomicU64,
}

#[derive(Default)]
struct State {
    pass: Option<Pass>,
    plan: Plan,
    group_count: u32,
    /// For each group, the number of keys that the last survey found outdated and that still are.
    unsettled: HashMap<u32, u64>,
    /// Groups that the last survey covered, until they are reported as complete.
    covered: Vec<u32>,
    missing: u64,
    /// For each chunk of an unrecoverable block: its stamp, and when it was first found.
    orphans: HashMap<RecordKey, (Stamp, u64)>,
    /// The entries taken from `orphans` that the current survey has not found again yet.
    orphaned_before: HashMap<RecordKey, (Stamp, u64)>,
}

impl RepairState {
    /// Returns the number of copies and chunks that are known to be missing. It takes no lock.
    pub(crate) fn missing(&self) -> u64 {
        self.missing.load(Ordering::Relaxed)
    }
}

impl State {
    fn begin(&mut self, request: &SurveyRequest) {
        self.pass = Some(Pass::new(request, u64::MAX));
        self.plan.begin(&request.nodes);
        self.plan.spaces.extend(&request.spaces);
        (self.group_count, self.missing) = (request.group_count(), 0);
        self.unsettled.clear();
        self.covered.clear();
        let group = |key: &RecordKey| key.group(request.group_count()) as usize;
        let surveyed = (self.orphans).extract_if(|key, _| bitmap_get(&request.groups, group(key)));
        self.orphaned_before = surveyed.collect();
    }

    fn unsettled_of(&mut self, key: &RecordKey) -> &mut u64 {
        (self.unsettled.entry(key.group(self.group_count))).or_default()
    }

    /// Applies the record changes that a survey step found, and plans the fetches. Returns the
    /// number of blocks dropped.
    fn absorb(&mut self, shared: &Shared, request: &SurveyRequest, mut findings: Findings) -> u64 {
        let now_ms = shared.clock.monotonic_ms();
        for (key, record) in findings.orphans {
            let known = self.orphaned_before.remove(&key);
            let known = known.filter(|(stamp, _)| *stamp == record.stamp);
            let since_ms = known.map_or(now_ms, |(_, since_ms)| since_ms);
            if known.is_some() && now_ms - since_ms >= request.torn_after_ms {
                (findings.changes).push((key, record, Record::tombstone(record.stamp)));
            } else if self.orphans.len() < ORPHANS_MAX {
                self.orphans.insert(key, (record.stamp, since_ms));
            }
        }
        let (dropped, failed) = apply(shared, &findings.changes, request.deadline_ms);
        for key in failed.iter().chain(&findings.undecided) {
            *self.unsettled_of(key) += 1;
        }
        for lost in findings.lost {
            *self.unsettled_of(&lost.key()) += 1;
            self.missing += u64::from(!lost.is_move);
            self.plan.push(lost);
        }
        // An owner with a duplicate may have surveyed before this node made the shard.
        for node in findings.duplicators {
            shared.promises.note_missed(node, 1);
        }
        shared.promises.raise_floors(&findings.useless);
        shared.engine.collect_tombstones(&findings.useless);
        dropped
    }

    /// Notes which planned blocks are here now, or have been superseded.
    fn settle(&mut self, shared: &Shared, tried: &[Lost]) {
        for lost in tried {
            let records = shared.engine.records(lost.space, &[lost.id]);
            if records.is_ok_and(|records| lost.is_settled_by(&records[0])) {
                *self.unsettled_of(&lost.key()) -= 1;
                self.missing -= u64::from(!lost.is_move);
            }
        }
    }
}

/// Changes records and waits for the disk. Returns how many blocks were dropped, and the keys whose
/// records may still be older than they should be.
pub(super) fn apply(
    shared: &Shared,
    changes: &[(RecordKey, Record, Record)],
    deadline_ms: u32,
) -> (u64, Vec<RecordKey>) {
    let mut by_space: BTreeMap<u32, Vec<RecordChange>> = BTreeMap::new();
    for &(key, from, to) in changes {
        let id = key.id();
        (by_space.entry(key.space).or_default()).push(RecordChange { id, from, to });
    }
    let (mut dropped, mut failed) = (0, Vec::new());
    for (space, changes) in by_space {
        let wait = Duration::from_millis(deadline_ms.into());
        let applied = shared.change_synced(space, &changes, wait);
        for (change, applied) in changes.iter().zip(applied) {
            let drops = change.from.content.is_some() && change.to.content.is_none();
            dropped += u64::from(applied && drops);
            failed.extend((!applied).then(|| RecordKey::new(space, &change.id)));
        }
    }
    (dropped, failed)
}

impl Node {
    /// Runs one step of a survey of durable spaces: compares this node's records with those of the
    /// other nodes, applies missed deletes, and plans the fetches. `first_group` is 0 to begin, and
    /// the result's `next_group` is 0 at the end. Blocks the calling thread.
    ///
    /// # Errors
    /// The same as for [`Node::survey`].
    pub fn survey_durable(&self, request: &SurveyRequest) -> Result<Surveyed, NodeError> {
        request.check()?;
        let state = &mut *self.repair.state.lock();
        if request.first_group == 0 {
            state.begin(request);
        }
        let Some(mut pass) = state.pass.take() else {
            return Ok(Surveyed::default());
        };
        let findings = pass.step(&self.shared, request);
        let surveyed = Surveyed {
            next_group: u32::from(!pass.is_over()),
            dropped: state.absorb(&self.shared, request, findings),
            missing: state.missing,
            unheard: pass.unheard(request),
        };
        if pass.is_over() {
            state.plan.arrange();
            state.covered = pass.covered(&self.shared, request);
            state.orphaned_before = HashMap::new();
            self.repair.missing.store(state.missing, Ordering::Relaxed);
        } else {
            state.pass = Some(pass);
        }
        Ok(surveyed)
    }

    /// Applies the deletes in durable spaces that this node missed, for `within_ms` or until all
    /// are applied. Returns how many blocks it dropped. Blocks the calling thread.
    ///
    /// # Errors
    /// The same as for [`Node::survey`].
    pub fn catch_up_durable(
        &self,
        request: &SurveyRequest,
        within_ms: u32,
    ) -> Result<u64, NodeError> {
        request.check()?;
        let shared = &self.shared;
        let until_ms = shared.clock.monotonic_ms() + u64::from(within_ms);
        let (mut pass, mut dropped) = (Pass::new(request, until_ms), 0);
        while !pass.is_over() && shared.clock.monotonic_ms() < until_ms {
            let changes = pass.step(shared, request).changes;
            dropped += apply(shared, &changes, request.deadline_ms).0;
        }
        Ok(dropped)
    }

    /// Fetches what the last survey of durable spaces found missing, the most endangered first,
    /// until about `bytes_max` bytes were read or the time is over. Blocks the calling thread.
    pub fn repair(
        &self,
        ticket: &[u8; TICKET_BYTES],
        bytes_max: u64,
        deadline_ms: u32,
    ) -> Repaired {
        let state = &mut *self.repair.state.lock();
        let (rebuilt, tried) = (state.plan).work_off(&self.shared, ticket, bytes_max, deadline_ms);
        state.settle(&self.shared, &tried);
        self.repair.missing.store(state.missing, Ordering::Relaxed);
        let unsettled = &state.unsettled;
        let is_complete = |group: &mut u32| unsettled.get(group).is_none_or(|keys| *keys == 0);
        Repaired {
            rebuilt,
            is_move: tried.iter().all(|lost| lost.is_move),
            complete: state.covered.extract_if(.., is_complete).collect(),
        }
    }

    /// Returns how many acknowledged writes each node was reported to miss since the last call.
    pub fn take_missed_writes(&self) -> HashMap<u64, u64> {
        self.shared.promises.take_missed()
    }

    /// Returns the events since the last call that require a survey of durable spaces. Damaged
    /// blocks count as missing until the next survey has ended.
    pub fn take_repair_needs(&self, group_count: u32) -> RepairNeeds {
        let shared = &self.shared;
        let damaged = shared.engine.take_damaged();
        let state = &mut *self.repair.state.lock();
        state.missing += damaged.len() as u64;
        self.repair.missing.store(state.missing, Ordering::Relaxed);
        let suspects = shared.promises.take_suspects(shared.clock.monotonic_ms());
        let keys = damaged.iter().chain(&suspects);
        let groups: BTreeSet<u32> = keys.map(|key| key.group(group_count)).collect();
        let flash = shared.engine.stats().map(|stats| stats.flash);
        RepairNeeds {
            groups: groups.into_iter().collect(),
            damaged: damaged.len() as u64,
            has_many_tombstones: flash.is_some_and(|it| 2 * it.tombstones > it.tombstones_max),
        }
    }
}
