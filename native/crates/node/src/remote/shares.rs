use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use holdfast_verbs::{Domain, SharedReceives, VerbsError};

use super::desk::{MESSAGE_BYTES, SLOTS};
use crate::session::Caller;

/// What each tenant has of a desk. A receive queue is shared within one tenant only: a card takes
/// messages before anybody can count them, so whoever sends too many empties it.
#[derive(Default)]
pub(super) struct Shares {
    /// By the numbers of their receive queues.
    shares: HashMap<u32, Share>,
    last_number: u32,
}

pub(super) struct Share {
    caller: Caller,
    pub(super) receives: SharedReceives,
    /// Numbers of its queue pairs, those that are ending too.
    pub(super) pairs: HashSet<u32>,
}

impl Shares {
    pub(super) fn pairs_of(&self, caller: Caller) -> usize {
        self.number_of(caller)
            .map_or(0, |it| self.shares[&it].pairs.len())
    }

    /// A caller's share, with slots for one more queue pair of its `pairs_max`.
    pub(super) fn grown(
        &mut self,
        caller: Caller,
        domain: &Arc<Domain>,
        pairs_max: u32,
    ) -> Result<&mut Share, VerbsError> {
        let number = match self.number_of(caller) {
            Some(number) => number,
            None => self.add(caller, domain, pairs_max)?,
        };
        let share = self.shares.get_mut(&number).expect("found or added");
        let slots = (share.pairs.len() + 1) * SLOTS as usize;
        while share.receives.slots() < slots && share.receives.grow()? {}
        Ok(share)
    }

    /// The receive queue of a slot, unless it is gone.
    pub(super) fn receives_of(&mut self, slot: u64) -> Option<&mut SharedReceives> {
        let share = self.shares.get_mut(&SharedReceives::number_of(slot))?;
        Some(&mut share.receives)
    }

    /// Forgets a queue pair that is closed; a tenant's slots go with its last.
    pub(super) fn forget(&mut self, pair: u32) {
        self.shares.retain(|_, share| {
            share.pairs.remove(&pair);
            !share.pairs.is_empty()
        });
    }

    fn number_of(&self, caller: Caller) -> Option<u32> {
        let found = self.shares.iter().find(|(_, it)| it.caller == caller);
        found.map(|(number, _)| *number)
    }

    fn add(
        &mut self,
        caller: Caller,
        domain: &Arc<Domain>,
        pairs_max: u32,
    ) -> Result<u32, VerbsError> {
        // Not one that was given up lately: ends of its slots may still be told.
        let number = loop {
            self.last_number = (self.last_number + 1) % (1 << 31);
            if !self.shares.contains_key(&self.last_number) {
                break self.last_number;
            }
        };
        let (bytes, block) = (MESSAGE_BYTES as usize, SLOTS as usize);
        let receives = SharedReceives::new(domain, number, bytes, block, pairs_max * SLOTS)?;
        self.shares.insert(
            number,
            Share {
                caller,
                receives,
                pairs: HashSet::new(),
            },
        );
        Ok(number)
    }
}
