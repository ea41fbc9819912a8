//! Read-only mappings of a local node's shared memory.

use std::collections::HashMap;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use holdfast_transport::{Mapping, RegionKind, classify_region};
use holdfast_wire::ViewAnnounce;

use crate::connection::failure::ConnectionFailure;

/// The maximum number of shared memory views that one connection may have mapped.
const VIEWS_MAX: usize = 1 << 16;

/// Read-only views of node memory that were announced on one connection.
#[derive(Default)]
pub(crate) struct Views {
    mapped: HashMap<u32, Arc<Mapping>>,
}

impl Views {
    /// Maps an announced view, or removes it if its size is 0. Memory that is not sealed against
    /// shrinking is rejected, because the node could then kill this process with SIGBUS.
    pub(crate) fn announce(
        &mut self,
        announce: ViewAnnounce,
        descriptor: Option<OwnedFd>,
    ) -> Result<(), ConnectionFailure> {
        if announce.bytes == 0 {
            self.mapped.remove(&announce.view);
            return Ok(());
        }
        let Some(descriptor) = descriptor else {
            return Err(ConnectionFailure::Protocol(
                "shared memory without its file descriptor",
            ));
        };
        if self.mapped.len() >= VIEWS_MAX {
            return Err(ConnectionFailure::Protocol(
                "too many shared memory mappings",
            ));
        }
        let (kind, bytes) = classify_region(descriptor.as_fd()).map_err(ConnectionFailure::View)?;
        if kind != RegionKind::Sealed || bytes < announce.bytes {
            return Err(ConnectionFailure::UnsafeView);
        }
        let length = usize::try_from(announce.bytes).map_err(|_| ConnectionFailure::UnsafeView)?;
        let mapping =
            Mapping::read_only(descriptor.as_fd(), length).map_err(ConnectionFailure::View)?;
        self.mapped.insert(announce.view, Arc::new(mapping));
        Ok(())
    }

    /// Returns the view's mapping if it contains `bytes` bytes at `offset`.
    pub(crate) fn find(&self, view: u32, offset: u64, bytes: usize) -> Option<Arc<Mapping>> {
        let mapping = self.mapped.get(&view)?;
        let end = offset.checked_add(bytes as u64)?;
        (end <= mapping.bytes() as u64).then(|| Arc::clone(mapping))
    }

    pub(crate) fn len(&self) -> usize {
        self.mapped.len()
    }
}
