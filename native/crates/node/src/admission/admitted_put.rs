//! A put whose keys are decided, and the commit of its blocks.

use holdfast_tiers::ReservedBlock;
use holdfast_wire::{BlockId, KeyStatus};

use crate::admission::budget::Charge;
use crate::connection::outgoing::RequestInfo;
use crate::server::route::Route;
use crate::server::shared::Shared;

/// The memory that the engine has reserved for one key of a put.
pub(crate) struct WantedBlock {
    /// The index of the key in the request.
    pub(crate) key: u32,
    pub(crate) id: BlockId,
    pub(crate) slot: ReservedBlock,
}

/// A put whose keys have been checked. Each key has either a final status or reserved memory for
/// its block. Dropping the put releases the memory.
pub(crate) struct AdmittedPut {
    pub(crate) info: RequestInfo,
    pub(crate) space: u32,
    /// How many nodes hold each of its blocks.
    pub(crate) copies: u8,
    /// Whether the blocks must be synced to flash before the response.
    pub(crate) durable: bool,
    /// The tag by which a durable put refers to its promises.
    pub(crate) tag: u32,
    /// The status of each key. It is `Unknown` while the key's block is still expected.
    pub(crate) statuses: Vec<KeyStatus>,
    /// The epoch of the oldest map under which a key was declined as not owned. The client compares
    /// it with its own epoch to decide whether to retry.
    pub(crate) declined_by: Option<u64>,
    /// The repeated keys of the request, as pairs of the index and the index of the first use.
    pub(crate) duplicates: Vec<(u32, u32)>,
    pub(crate) wanted: Vec<WantedBlock>,
    /// The budget charge for the reserved memory.
    pub(crate) charge: Charge,
}

impl AdmittedPut {
    /// Returns the map epoch to report in the response.
    pub(crate) fn epoch(&self, shared: &Shared) -> u64 {
        self.declined_by.unwrap_or_else(|| shared.route().epoch())
    }

    /// Declines a key that this node does not own.
    pub(crate) fn decline(&mut self, key: u32, route: &Route) {
        self.statuses[key as usize] = KeyStatus::NotOwner;
        self.declined_by.get_or_insert(route.epoch());
    }

    /// Stores the blocks whose checksums match the `expected` ones. Returns the status of each key
    /// and the map epoch that decided ownership.
    pub(super) fn commit(
        mut self,
        shared: &Shared,
        checksums: &[u32],
        expected: impl Iterator<Item = u32>,
    ) -> (Vec<KeyStatus>, u64) {
        let route = shared.hold_route();
        let matching = self.matching(shared, &route, checksums, expected);
        let epoch = self.declined_by.unwrap_or(route.epoch());
        let keys: Vec<u32> = matching.iter().map(|(wanted, _)| wanted.key).collect();
        let kept = matching
            .into_iter()
            .map(|(wanted, checksum)| (wanted.slot, checksum));
        let visible = shared.engine.commit_batch(kept);
        drop(route);
        for (key, visible) in keys.into_iter().zip(visible) {
            self.statuses[key as usize] = if visible {
                KeyStatus::Stored
            } else {
                KeyStatus::Refused
            };
        }
        (self.settle_duplicates(), epoch)
    }

    /// Returns the blocks to store, with their checksums, and sets the status of the others. The
    /// space and the route are checked again, because both may have changed during the transfer.
    pub(crate) fn matching(
        &mut self,
        shared: &Shared,
        route: &Route,
        checksums: &[u32],
        expected: impl Iterator<Item = u32>,
    ) -> Vec<(WantedBlock, u32)> {
        let dropped = shared.is_dropped(self.space);
        let mut kept = Vec::with_capacity(self.wanted.len());
        let wanted = std::mem::take(&mut self.wanted);
        for ((wanted, checksum), expected) in wanted.into_iter().zip(checksums).zip(expected) {
            let status = &mut self.statuses[wanted.key as usize];
            if *status != KeyStatus::Unknown {
                continue; // Settled while it was copied.
            }
            if dropped {
                *status = KeyStatus::Refused;
            } else if !route.owns(&wanted.id, self.copies) {
                self.decline(wanted.key, route);
            } else if *checksum != expected {
                *status = KeyStatus::Corrupt;
            } else {
                kept.push((wanted, *checksum));
            }
        }
        kept
    }

    /// Releases the reserved memory and returns all statuses, with `status` for the expected keys.
    pub(crate) fn abandon(mut self, status: KeyStatus) -> Vec<KeyStatus> {
        for wanted in self.wanted.drain(..) {
            self.statuses[wanted.key as usize] = status;
        }
        self.settle_duplicates()
    }

    pub(crate) fn settle_duplicates(self) -> Vec<KeyStatus> {
        let mut statuses = self.statuses;
        for (key, first) in self.duplicates {
            statuses[key as usize] = statuses[first as usize];
        }
        statuses
    }
}
