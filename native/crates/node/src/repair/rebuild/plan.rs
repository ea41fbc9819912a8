//! The chunks and replicas that this node must rebuild, ordered by remaining redundancy.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use holdfast_engine::SpaceSpec;
use holdfast_quorum::Rules;
use holdfast_wire::limits::{KEYS_PER_REQUEST_MAX, SINGLE_HOLDERS};
use holdfast_wire::{BlockId, Record, RecordKey, Stamp};

use super::row::Holding;
use crate::repair::peer_connection::Peer;

/// The most chunks that the plan holds (about 50 MB). The others wait for the next survey.
const LOST_MAX: usize = 1 << 18;

/// The settings of a space that a survey needs.
#[derive(Debug, Clone, Copy)]
pub struct SurveyedSpace {
    /// The space's settings for the store.
    pub spec: SpaceSpec,
    /// Owners of each of its blocks.
    pub owners: u8,
    /// The number of chunks needed to decode a block, or 0 if the space is replicated.
    pub data: u8,
    /// The number of owners that must sync a write before it is acknowledged, or 0 for a cache
    /// space.
    pub write_quorum: u8,
}

impl SurveyedSpace {
    pub(crate) fn is_durable(&self) -> bool {
        self.write_quorum > 0
    }

    /// The number of owners that may hold a cache block, with the stand-in of an only owner.
    pub(super) fn holders(&self) -> u8 {
        self.owners.max(SINGLE_HOLDERS)
    }

    pub(crate) fn rules(&self) -> Rules {
        Rules {
            owners: self.owners.into(),
            data: self.data.into(),
            write_quorum: self.write_quorum.into(),
        }
    }
}

/// A chunk on another node from which a missing chunk can be rebuilt.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Source {
    pub(crate) node: u16,
    pub(crate) place: u8,
    pub(crate) crc: u32,
    pub(crate) write_id: u32,
}

/// A chunk, or whole copy, that this node should hold and does not.
#[derive(Debug)]
pub(crate) struct Lost {
    pub(crate) id: BlockId,
    pub(crate) space: u32,
    /// How many more chunks can be lost before the block becomes unrecoverable.
    pub(crate) spare: u8,
    /// This node's position among the block's owners.
    pub(crate) place: u8,
    /// The checksum of the stored chunk that this one replaces, if any.
    pub(crate) replaces: Option<u32>,
    /// The write id that most sources have or, for a durable block, the digest.
    pub(crate) write_id: u32,
    pub(crate) position: u32,
    pub(crate) ttl_left_ms: u64,
    /// The stamp of a durable block.
    pub(crate) stamp: Stamp,
    /// Whether a source is copied unchanged instead of decoded, even in an erasure-coded space.
    pub(crate) is_copy: bool,
    /// Whether the chunk is missing only because its group is migrating to this node.
    pub(crate) is_move: bool,
    /// The source chunks in the order in which they are tried. No shard appears twice.
    pub(crate) sources: Box<[Source]>,
}

impl Lost {
    /// Plans the rebuild of a cache block from what its other owners hold (at least one chunk).
    pub(super) fn new(others: &[&Holding], own: Option<&Holding>, place: u8, data: u8) -> Self {
        let of_write = |id: u32| others.iter().filter(|other| other.write_id == id).count();
        let most = others.iter().max_by_key(|other| of_write(other.write_id));
        let most = *most.expect("somebody else holds a part of the block");
        let mut sources: Vec<Source> = Vec::with_capacity(others.len());
        for other in others {
            if data == 0 || sources.iter().all(|known| known.crc != other.crc) {
                sources.push(Source {
                    node: other.node,
                    place: other.place,
                    crc: other.crc,
                    write_id: other.write_id,
                });
            }
        }
        let mut lost =
            Self::from_sources(RecordKey::new(most.space, &most.id), place, sources, data);
        (lost.sources).sort_by_key(|source| source.write_id != most.write_id);
        Self {
            replaces: own.map(|own| own.crc),
            write_id: most.write_id,
            position: most.position,
            ttl_left_ms: most.ttl_left_ms,
            ..lost
        }
    }

    /// A chunk for the owner at `place`, with its sources in the order in which they are read.
    pub(crate) fn from_sources(
        key: RecordKey,
        place: u8,
        mut sources: Vec<Source>,
        data: u8,
    ) -> Self {
        // Prefer data shards, which need no decoding and give the block's checksum. Rotate the
        // other sources by block id, to spread the load over the owners.
        let turn = key.id()[15] as usize;
        sources.sort_by_key(|source| match usize::from(source.place) {
            place if place < usize::from(data) => 0,
            place => 1 + (place + turn) % 64,
        });
        Self {
            id: key.id(),
            space: key.space,
            spare: 0,
            place,
            replaces: None,
            write_id: 0,
            position: 0,
            ttl_left_ms: 0,
            stamp: Stamp::ZERO,
            is_copy: false,
            is_move: false,
            sources: sources.into_boxed_slice(),
        }
    }

    /// The places of the owners that must decode a shard. The first ones without a shard do not:
    /// they copy those of the previous owners, which have no place.
    pub(super) fn decoding_places(&self, shards: usize) -> Vec<usize> {
        let places = || self.sources.iter().map(|it| usize::from(it.place));
        let inherited = places().filter(|place| *place >= shards).count();
        let lacking = (0..shards).filter(|place| places().all(|it| it != *place));
        lacking.skip(inherited).collect()
    }

    pub(crate) fn key(&self) -> RecordKey {
        RecordKey::new(self.space, &self.id)
    }

    /// Whether a durable block need not be fetched any more, given this node's record of its key.
    pub(crate) fn is_settled_by(&self, record: &Record) -> bool {
        let is_replaced = record.content.map(|content| content.crc) != self.replaces;
        record.stamp > self.stamp || (record.rank() == (self.stamp, true) && is_replaced)
    }
}

/// The chunks that a survey found missing. The most endangered are last and are taken first.
#[derive(Default)]
pub(crate) struct Plan {
    pub(crate) peers: Arc<[Peer]>,
    pub(crate) spaces: HashMap<u32, SurveyedSpace>,
    lost: Vec<Lost>,
    /// The number of missing chunks that did not fit into the plan.
    beyond: u64,
    /// The buffer for source chunks. It is kept until the plan is done, because faulting in new
    /// memory takes as long as reading into it.
    pub(super) memory: Vec<u8>,
}

impl Plan {
    pub(crate) fn begin(&mut self, peers: &[Peer]) {
        self.peers = peers.into();
        self.spaces.clear();
        self.lost.clear();
        self.beyond = 0;
    }

    pub(crate) fn push(&mut self, lost: Lost) {
        self.lost.push(lost);
        if self.lost.len() >= 2 * LOST_MAX {
            self.arrange();
        }
    }

    /// Sorts the most endangered chunks last, and drops the least endangered beyond `LOST_MAX`.
    pub(crate) fn arrange(&mut self) {
        let by_danger = |it: &Lost| (!it.is_move, Reverse(it.spare), it.space, it.is_copy, it.id);
        self.lost.sort_unstable_by_key(by_danger);
        let excess = self.lost.len().saturating_sub(LOST_MAX);
        self.lost.drain(..excess);
        self.beyond += excess as u64;
    }

    /// How many chunks are missing.
    pub(crate) fn len(&self) -> u64 {
        self.lost.len() as u64 + self.beyond
    }

    /// Returns the number of chunks in the plan, without those that did not fit.
    pub(crate) fn planned(&self) -> u64 {
        self.lost.len() as u64
    }

    /// Removes a batch of the most endangered chunks from the plan. They belong to one space, fit
    /// into one request, and need about `bytes` of reads.
    pub(crate) fn take(&mut self, bytes: u64) -> Option<(SurveyedSpace, Vec<Lost>)> {
        let first = self.lost.pop()?;
        let mut space = self.spaces[&first.space];
        let kind = (first.space, first.is_copy);
        if first.is_copy {
            space.data = 0;
        }
        let each = u64::from(space.spec.block_bytes) * u64::from(space.data.max(1));
        let most = (bytes / each).clamp(1, KEYS_PER_REQUEST_MAX.into()) as usize;
        let mut taken = vec![first];
        while taken.len() < most {
            let next = self.lost.pop_if(|next| (next.space, next.is_copy) == kind);
            let Some(next) = next else { break };
            taken.push(next);
        }
        Some((space, taken))
    }

    /// Removes the chunks of a tenant that has no room from the plan, and returns their number.
    pub(crate) fn leave_out(&mut self, tenant: u32) -> u64 {
        let before = self.lost.len();
        let spaces = &self.spaces;
        (self.lost).retain(|lost| spaces[&lost.space].spec.tenant != tenant);
        (before - self.lost.len()) as u64
    }
}
