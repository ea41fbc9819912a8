//! Tracks the extents of the node that a connection may map read-only.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use holdfast_engine::{BlockLocation, Engine};

/// A new view that must be sent to a caller before it can read a block.
pub(crate) struct Announcement {
    /// The extent's previous view, which the caller can unmap.
    pub(crate) retired: Option<u32>,
    /// The file descriptor of the new view's memory.
    pub(crate) descriptor: Arc<OwnedFd>,
}

/// The views of arena extents that one connection has received, at most one per extent.
#[derive(Default)]
pub(crate) struct Views {
    /// The announced view number of each extent.
    announced: HashMap<u32, u32>,
}

impl Views {
    /// Returns the announcement that the caller needs for a location, or `None` if it already has
    /// the view. Fails if the extent has been reassigned in the meantime.
    pub(crate) fn announce(
        &mut self,
        engine: &Engine,
        tenant: u32,
        location: &BlockLocation,
    ) -> Result<Option<Announcement>, Moved> {
        let known = self.announced.get(&location.extent).copied();
        if known == Some(location.view) {
            return Ok(None);
        }
        let descriptor = engine
            .export_view(location.extent, location.view, tenant)
            .ok_or(Moved)?;
        self.announced.insert(location.extent, location.view);
        Ok(Some(Announcement {
            retired: known,
            descriptor,
        }))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.announced.is_empty()
    }

    /// Removes and returns the views whose extents no longer belong to this tenant.
    pub(crate) fn retire(&mut self, engine: &Engine, tenant: u32) -> Vec<u32> {
        let mut retired = Vec::new();
        self.announced.retain(|extent, view| {
            let stays = engine.export_view(*extent, *view, tenant).is_some();
            if !stays {
                retired.push(*view);
            }
            stays
        });
        retired
    }
}

/// The extent belongs to another tenant or block size now.
pub(crate) struct Moved;
