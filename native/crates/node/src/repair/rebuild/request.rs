//! The arguments and results of surveys and rebuilds.

use std::collections::HashMap;

use super::plan::SurveyedSpace;
use crate::NodeError;
use crate::repair::peer_connection::Peer;
use crate::server::route::check_bitmap;
use crate::server::shared::Shared;

/// The groups to survey, and the parts of the cluster map that describe their owners.
#[derive(Debug, Clone)]
pub struct SurveyRequest {
    /// The nodes of the map, this one too.
    pub nodes: Vec<Peer>,
    /// Whether each node in `nodes` is up and may be contacted.
    pub up: Vec<bool>,
    /// The maximum number of owners per group.
    pub width: u32,
    /// Each group's owners in order: `group_count` rows of `width` indices into `nodes`, or -1.
    pub owners: Vec<i32>,
    /// The previous owners of the groups that are moving, in the same layout as `owners`.
    pub previous: Vec<i32>,
    /// The groups to survey, as a bitmap: group g is bit g % 8 of byte g / 8.
    pub groups: Vec<u8>,
    /// 0 for the first call, then the previous call's `next_group`.
    pub first_group: u32,
    /// The spaces to survey, by number. Blocks of other spaces are ignored.
    pub spaces: HashMap<u32, SurveyedSpace>,
    /// The age in milliseconds at which a chunk of a cache block is dropped if too few chunks
    /// remain to decode the block.
    pub leftover_after_ms: u64,
    /// A durable block's chunks are dropped once all surveys have found the block unrecoverable for
    /// this many milliseconds. It must exceed the duration of any put.
    pub torn_after_ms: u64,
    /// The timeout for each owner, in milliseconds.
    pub deadline_ms: u32,
}

impl SurveyRequest {
    pub(crate) fn group_count(&self) -> u32 {
        (self.owners.len() / self.width.max(1) as usize) as u32
    }

    /// The owners of a group, and its previous owners.
    pub(crate) fn rows(&self, group: u32) -> (&[i32], &[i32]) {
        let width = self.width as usize;
        let row = group as usize * width..(group as usize + 1) * width;
        (&self.owners[row.clone()], &self.previous[row])
    }

    pub(crate) fn own_index(&self, shared: &Shared) -> Option<usize> {
        let own = shared.config.identity.node;
        self.nodes.iter().position(|node| node.node == own)
    }

    pub(crate) fn check(&self) -> Result<(), NodeError> {
        let (group_count, nodes) = (self.group_count(), self.nodes.len());
        check_bitmap(group_count, &self.groups)?;
        let names = |index: &i32| *index < nodes as i32;
        let fits = self.width > 0
            && self.up.len() == nodes
            && self.previous.len() == self.owners.len()
            && self.owners.iter().chain(&self.previous).all(names);
        fits.then_some(())
            .ok_or(NodeError::Owners { group_count, nodes })
    }
}

/// What one call of [`crate::Node::survey`] found.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Surveyed {
    /// The `first_group` for the next call, or 0 at the end.
    pub next_group: u32,
    /// Chunks that are missing here and can be rebuilt, since the survey began.
    pub missing: u64,
    /// Chunks that this call dropped because their blocks were unrecoverable or deleted.
    pub dropped: u64,
    /// The number of owners that did not respond.
    pub unheard: u64,
}

/// What one call of [`crate::Node::rebuild`] did.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rebuilt {
    /// The number of chunks that remain in the plan.
    pub planned: u64,
    /// Chunks that were rebuilt.
    pub chunks: u64,
    /// The total size of the rebuilt chunks, in bytes.
    pub bytes: u64,
    /// The payload bytes read from peers.
    pub bytes_read: u64,
    /// Chunks that could not be rebuilt because their sources were unavailable or had changed.
    pub failed: u64,
    /// Chunks that were skipped because there was no room for them without evicting other blocks.
    pub no_space: u64,
}
