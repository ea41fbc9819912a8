//! Flash reads in progress. A block is read once for all requests that wait for it.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use holdfast_engine::BlockId;
use holdfast_flash::Location;

use crate::Cold;
use crate::fetch::Waiter;
use crate::seen_ids::SeenIds;

/// A block's space, id and write id. A block that is deleted and put again has a different name.
pub(crate) type BlockName = (u32, BlockId, u32);

/// The flash reads in progress, each with the requests that wait for it.
#[derive(Default)]
pub(crate) struct ReadCoalescer {
    waiting: HashMap<BlockName, Vec<Waiter>>,
    /// The blocks that were read recently.
    seen: SeenIds,
}

impl ReadCoalescer {
    /// Adds a waiter for a block, and returns true if the caller must start the read.
    pub(crate) fn join(&mut self, cold: &Cold, waiter: Waiter) -> bool {
        match self.waiting.entry(name_of(&cold.location)) {
            Entry::Occupied(mut reading) => {
                reading.get_mut().push(waiter);
                false
            }
            Entry::Vacant(vacant) => {
                vacant.insert(vec![waiter]);
                true
            }
        }
    }

    pub(crate) fn end(&mut self, name: &BlockName) -> Vec<Waiter> {
        self.waiting.remove(name).unwrap_or_default()
    }

    pub(crate) fn waiting(&self, name: &BlockName) -> &[Waiter] {
        self.waiting.get(name).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Records a read of a block, and returns whether the table remembers an earlier one.
    pub(crate) fn is_second(&mut self, name: &BlockName) -> bool {
        self.seen.saw(name.0, &name.1)
    }
}

pub(crate) fn name_of(location: &Location) -> BlockName {
    (location.spec.space, location.id, location.write_id)
}
