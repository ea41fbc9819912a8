//! Which holder retains which blocks, and until when.

use std::collections::{BTreeMap, HashMap};

use holdfast_engine::{BlockId, Engine, Millis, PinTerms};
use holdfast_wire::KeyStatus;

/// A tenant's retentions may list so many times the blocks that it may pin, since they share some.
const ENTRIES_PER_BLOCK: u64 = 4;
/// Each retention counts as so many entries more, for its name and bookkeeping.
const RETENTION_ENTRIES: u64 = 16;

/// The owner of one retention. The same name may have one in each space.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    /// The tenant of the space.
    pub tenant: u32,
    /// The space of the retained blocks.
    pub space: u32,
    /// The name that the client has chosen, such as a session id.
    pub name: Vec<u8>,
}

#[derive(Debug, Default)]
pub(super) struct Retention {
    /// Each block with the time at which this holder's retention of it ends.
    pub(super) blocks: HashMap<BlockId, Millis>,
    /// When the holder last retained blocks or released all.
    pub(super) changed: Millis,
    /// After a release of all blocks, when the last of them would have ended. The record stays
    /// until then, so that a listing can overrule a node that has missed the release.
    pub(super) released_until: Millis,
    /// The key in [`Account::by_change`].
    number: u64,
}

#[derive(Debug, Default)]
struct Account {
    by_change: BTreeMap<u64, Holder>,
    entries: u64,
}

/// The retentions of all tenants. The engine has one pin for each block that any of them lists.
#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) retentions: BTreeMap<Holder, Retention>,
    /// For each space and block, the number of its holders and the end of its pin.
    shared: HashMap<(u32, BlockId), (u32, Millis)>,
    accounts: HashMap<u32, Account>,
    /// The number of calls of [`Table::change`].
    pub(super) changes: u64,
}

impl Table {
    /// Changes a retention, which becomes its tenant's most recently changed one. It is outside the
    /// table while `change` runs.
    pub(super) fn change(
        &mut self,
        holder: &Holder,
        at: Millis,
        change: impl FnOnce(&mut Self, &mut Retention),
    ) {
        let mut retention = self.take(holder).unwrap_or_default();
        change(self, &mut retention);
        self.changes += 1;
        (retention.number, retention.changed) = (self.changes, at);
        self.put(holder, retention);
    }

    fn take(&mut self, holder: &Holder) -> Option<Retention> {
        let retention = self.retentions.remove(holder)?;
        let account = self.accounts.get_mut(&holder.tenant)?;
        account.by_change.remove(&retention.number);
        account.entries -= retention.entries();
        if account.entries == 0 {
            self.accounts.remove(&holder.tenant);
        }
        Some(retention)
    }

    fn put(&mut self, holder: &Holder, retention: Retention) {
        if retention.blocks.is_empty() && retention.released_until == 0 {
            return;
        }
        let account = self.accounts.entry(holder.tenant).or_default();
        account.by_change.insert(retention.number, holder.clone());
        account.entries += retention.entries();
        self.retentions.insert(holder.clone(), retention);
    }

    /// Pins a block for a retention that is being changed. At the tenant's limit, it ends the
    /// retentions that have gone longest without a change. The result is `Full` if none is left.
    pub(super) fn retain(
        &mut self,
        memory: &Engine,
        (holder, retention): (&Holder, &mut Retention),
        (id, until): (BlockId, Millis),
        now: Millis,
    ) -> KeyStatus {
        let mut is_stored = [false];
        memory.exists(holder.space, &[id], now, &mut is_stored);
        if !is_stored[0] {
            return KeyStatus::Miss;
        }
        loop {
            let others = self.accounts.get(&holder.tenant).map_or(0, |it| it.entries);
            let has_room = retention.blocks.contains_key(&id)
                || others + retention.entries()
                    < ENTRIES_PER_BLOCK * memory.retained_blocks_max(holder.tenant);
            let end = until.max(self.end_of(holder.space, id).unwrap_or(0));
            if has_room && pin(memory, holder.space, id, end, now) {
                self.list(holder.space, retention, id, until);
                return KeyStatus::Hit;
            }
            // The block may have been evicted since the first check. That must not end any retention.
            memory.exists(holder.space, &[id], now, &mut is_stored);
            if !is_stored[0] {
                return KeyStatus::Miss;
            }
            if !self.displace(memory, holder, now) {
                return KeyStatus::Full;
            }
        }
    }

    /// Adds a block to a retention without pinning it. A block's time is never shortened.
    pub(super) fn list(
        &mut self,
        space: u32,
        retention: &mut Retention,
        id: BlockId,
        until: Millis,
    ) {
        let (holders, end) = self.shared.entry((space, id)).or_default();
        *end = until.max(*end);
        let own_end = retention.blocks.entry(id).or_insert_with(|| {
            *holders += 1;
            until
        });
        *own_end = until.max(*own_end);
    }

    /// Returns the end of a block's pin, if any retention lists the block.
    pub(super) fn end_of(&self, space: u32, id: BlockId) -> Option<Millis> {
        self.shared.get(&(space, id)).map(|it| it.1)
    }

    /// Counts one holder less for each block, and unpins those that have none left.
    pub(super) fn unlist(
        &mut self,
        memory: &Engine,
        space: u32,
        ids: impl Iterator<Item = BlockId>,
        now: Millis,
    ) {
        for id in ids {
            let (holders, _) = self.shared.get_mut(&(space, id)).expect("a listed block");
            *holders -= 1;
            if *holders == 0 {
                self.shared.remove(&(space, id));
                pin(memory, space, id, 0, now);
            }
        }
    }

    /// Ends the least recently changed retention of the tenant that has another name. The same
    /// name in other spaces belongs to the same prompt.
    fn displace(&mut self, memory: &Engine, holder: &Holder, now: Millis) -> bool {
        let account = self.accounts.get(&holder.tenant);
        let mut others = account.into_iter().flat_map(|it| it.by_change.values());
        let Some(oldest) = others.find(|it| it.name != holder.name).cloned() else {
            return false;
        };
        let ended = self.take(&oldest).unwrap_or_default();
        self.unlist(memory, oldest.space, ended.blocks.into_keys(), now);
        true
    }

    /// Drops what has ended of a retention.
    pub(super) fn expire(&mut self, memory: &Engine, holder: &Holder, now: Millis) {
        let Some(mut retention) = self.take(holder) else {
            return;
        };
        let ended = retention.blocks.extract_if(|_, until| *until <= now);
        self.unlist(memory, holder.space, ended.map(|it| it.0), now);
        retention.blocks.shrink_to(2 * retention.blocks.len());
        if retention.released_until <= now {
            retention.released_until = 0;
        }
        self.put(holder, retention);
    }
}

impl Retention {
    fn entries(&self) -> u64 {
        self.blocks.len() as u64 + RETENTION_ENTRIES
    }

    /// Returns when the last block's retention ends, or would have ended without a release.
    pub(super) fn until(&self) -> Millis {
        let ends = self.blocks.values().copied();
        ends.fold(self.released_until, Millis::max)
    }
}

/// Sets the end of a block's retention in the engine, and returns whether the engine accepted it.
pub(super) fn pin(memory: &Engine, space: u32, id: BlockId, until: Millis, now: Millis) -> bool {
    let (is_retention, mut is_done) = (true, [false]);
    let terms = PinTerms {
        is_retention,
        until,
    };
    memory.pin_for(space, &[id], terms, now, &mut is_done);
    is_done[0]
}
