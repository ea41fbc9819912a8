//! The cluster map in use, and the spaces that the client has opened.

use std::sync::Arc;

use holdfast_erasure::Scheme;
use holdfast_quorum::Rules;
use holdfast_wire::{SpaceKey, TICKET_BYTES, Ticket};

use crate::cluster::credential::Credential;
use crate::numbered::Numbered;
use crate::{ClientError, ClusterMap, SpaceOwners};

/// An open space.
pub(crate) struct Space {
    pub key: SpaceKey,
    pub block_bytes: usize,
    /// The number of owners that hold a replica or a chunk of each block.
    pub copies: usize,
    /// The erasure code, if blocks are striped.
    pub scheme: Option<Scheme>,
    /// The quorum rules, if the space is durable.
    pub rules: Option<Rules>,
    /// Whether puts take write keys instead of keys.
    pub needs_write_keys: bool,
    /// The Unix time, by the cluster's clock, at which the ticket expires.
    pub expires_at_s: u64,
    pub credential: Credential,
}

#[derive(Default)]
pub(crate) struct ClusterView {
    cluster: [u8; 16],
    map: Option<Arc<ClusterMap>>,
    /// Whether a node has shown that a newer map exists.
    is_stale: bool,
    spaces: Numbered<u32, Space>,
    reroutes: u64,
}

impl ClusterView {
    pub(crate) fn new(cluster: [u8; 16]) -> Self {
        Self {
            cluster,
            ..Self::default()
        }
    }

    pub(crate) fn map(&self) -> Option<&Arc<ClusterMap>> {
        self.map.as_ref()
    }

    /// The epoch of the map in use, or 0 without a map.
    pub(crate) fn epoch(&self) -> u64 {
        self.map.as_ref().map_or(0, |map| map.epoch)
    }

    pub(crate) fn install(&mut self, map: Arc<ClusterMap>) {
        (self.map, self.is_stale) = (Some(map), false);
    }

    pub(crate) fn is_stale(&self) -> bool {
        self.is_stale
    }

    pub(crate) fn set_stale(&mut self, is_stale: bool) {
        self.is_stale = is_stale;
    }

    /// Records the epoch in a node's response.
    pub(crate) fn observe_epoch(&mut self, epoch: u64) {
        self.is_stale |= self.map.as_ref().is_some_and(|map| epoch > map.epoch);
    }

    /// Replaces an operation's map if a newer one is in use. Returns whether it did.
    pub(crate) fn reroute(&mut self, map: &mut Arc<ClusterMap>) -> bool {
        let Some(newer) = self.map.as_ref().filter(|it| it.epoch > map.epoch) else {
            return false;
        };
        *map = Arc::clone(newer);
        self.reroutes += 1;
        true
    }

    pub(crate) fn reroutes(&self) -> u64 {
        self.reroutes
    }

    /// Opens a space, or renews its ticket.
    pub(crate) fn bind_space(
        &mut self,
        (tenant, number): (u32, u32),
        block_bytes: usize,
        owners: SpaceOwners,
        ticket: [u8; TICKET_BYTES],
    ) {
        let previous = self.spaces.get(&number).map(|it| &it.credential);
        let decoded = Ticket::decode(&ticket).ok();
        let space = Space {
            key: SpaceKey::new(&self.cluster, tenant, number),
            block_bytes,
            copies: owners.count(),
            scheme: owners.scheme,
            rules: owners.rules(),
            needs_write_keys: decoded.as_ref().is_some_and(|it| it.needs_write_keys),
            expires_at_s: decoded.map_or(u64::MAX, |it| it.expires_at_s),
            credential: Credential::replacing(previous, ticket),
        };
        self.spaces.insert(number, space);
    }

    pub(crate) fn space(&self, number: u32) -> Result<&Space, ClientError> {
        let space = self.spaces.get(&number);
        space.ok_or(ClientError::UnknownSpace(number))
    }

    pub(crate) fn has_striped_space(&self) -> bool {
        self.spaces.values().any(|space| space.scheme.is_some())
    }
}
