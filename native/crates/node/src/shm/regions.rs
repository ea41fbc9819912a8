//! Memory regions that a client on the same host offers as the source of its puts.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use holdfast_checksum::ChecksumCopy;
use holdfast_transport::{Mapping, RegionKind, classify_region, read_at};
use holdfast_wire::Piece;
use holdfast_wire::limits::REGIONS_PER_CONNECTION_MAX;

use crate::admission::budget::{Budget, Charge};

/// The most bytes of regions that may be mapped: half of a process's address space.
const MAPPED_BYTES_MAX: u64 = 64 << 40;
/// The minimum charge per mapping, which keeps their number below the kernel's limit (65,530).
const MAPPING_CHARGE_MIN: u64 = 4 << 30;

/// The most regions for which a file descriptor stays open. Only local clients offer regions.
const FILES_MAX: u32 = 1024;

/// The limits on the offered regions of a node or a tenant, across all connections.
#[derive(Debug)]
pub(crate) struct RegionBudget {
    mapped: Arc<Budget>,
    /// The budget for regions whose file descriptor stays open.
    files: Arc<Budget>,
}

impl RegionBudget {
    /// Returns a node's budget, which allows one file descriptor per connection, up to a limit.
    pub(crate) fn of_node(connections_max: u32) -> Self {
        Self {
            mapped: Budget::new(MAPPED_BYTES_MAX),
            files: Budget::new(connections_max.min(FILES_MAX).into()),
        }
    }

    /// Returns a tenant's budget, which is half of the node's.
    pub(crate) fn of_tenant(connections_max: u32) -> Self {
        Self {
            mapped: Budget::new(MAPPED_BYTES_MAX / 2),
            files: Budget::new(u64::from(connections_max.min(FILES_MAX)).div_ceil(2)),
        }
    }

    /// Charges a region to this budget and to `other`, if both have room.
    fn charge(&self, other: &Self, kind: RegionKind, bytes: u64) -> Option<Charge> {
        let (own, others, units) = match kind {
            RegionKind::Sealed => (&self.mapped, &other.mapped, bytes.max(MAPPING_CHARGE_MIN)),
            _ => (&self.files, &other.files, 1),
        };
        let mut charge = Charge::none(own, others);
        (charge.take(units, 1) == 1).then_some(charge)
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum OfferError {
    #[error("region {0} is offered already; withdraw it first")]
    Known(u32),
    #[error("{REGIONS_PER_CONNECTION_MAX} regions are already offered, which is the limit")]
    TooMany,
    #[error("region {0} exceeds this node's limit on offered memory; withdraw other regions")]
    NoSpace(u32),
    #[error("region {region} was offered with {stated} bytes, but its file has {found}")]
    Short {
        region: u32,
        stated: u64,
        found: u64,
    },
    #[error("region {0} is not a regular file in local memory or on a local disk")]
    Foreign(u32),
    #[error("region {region} cannot be used: {source}")]
    Kernel { region: u32, source: io::Error },
}

enum Source {
    /// Sealed against shrinking, so that reading the mapping cannot fault.
    Mapped(Mapping),
    /// An unsealed file. It is read with system calls, so truncation only causes a short read.
    File(OwnedFd),
}

struct Region {
    source: Source,
    bytes: u64,
    _charge: Charge,
}

/// Memory that the caller of one connection lets the node read.
#[derive(Default)]
pub(crate) struct Regions {
    regions: HashMap<u32, Region>,
}

impl Regions {
    pub(crate) fn offer(
        &mut self,
        region: u32,
        bytes: u64,
        descriptor: OwnedFd,
        (node, tenant): (&RegionBudget, &RegionBudget),
    ) -> Result<(), OfferError> {
        if self.regions.contains_key(&region) {
            return Err(OfferError::Known(region));
        }
        if self.regions.len() >= REGIONS_PER_CONNECTION_MAX {
            return Err(OfferError::TooMany);
        }
        let kernel = |source| OfferError::Kernel { region, source };
        let (kind, found) = classify_region(descriptor.as_fd()).map_err(kernel)?;
        if found < bytes || bytes == 0 {
            return Err(OfferError::Short {
                region,
                stated: bytes,
                found,
            });
        }
        if kind == RegionKind::Foreign {
            return Err(OfferError::Foreign(region));
        }
        let charge = node.charge(tenant, kind, bytes);
        let charge = charge.ok_or(OfferError::NoSpace(region))?;
        let source = match kind {
            RegionKind::Sealed => {
                let mapping = Mapping::read_only(descriptor.as_fd(), bytes as usize);
                Source::Mapped(mapping.map_err(kernel)?)
            }
            _ => Source::File(descriptor),
        };
        let region_held = Region {
            source,
            bytes,
            _charge: charge,
        };
        self.regions.insert(region, region_held);
        Ok(())
    }

    /// Forgets a region; false when there is none of that number.
    pub(crate) fn withdraw(&mut self, region: u32) -> bool {
        self.regions.remove(&region).is_some()
    }

    /// Whether the pieces of a block lie in offered regions and add up to its size.
    pub(crate) fn cover(&self, pieces: &[Piece], block_bytes: u32) -> bool {
        let bytes: u64 = pieces.iter().map(|piece| u64::from(piece.bytes)).sum();
        bytes == u64::from(block_bytes) && pieces.iter().all(|piece| self.covers(piece))
    }

    /// Whether a piece lies inside an offered region.
    fn covers(&self, piece: &Piece) -> bool {
        self.regions.get(&piece.region).is_some_and(|region| {
            piece
                .offset
                .checked_add(u64::from(piece.bytes))
                .is_some_and(|end| end <= region.bytes)
        })
    }

    /// Copies from `offset` of a region, as part of `copy`; false when the region is gone or ends
    /// earlier.
    pub(crate) fn copy(
        &self,
        region: u32,
        offset: u64,
        target: &mut [u8],
        copy: &mut ChecksumCopy,
    ) -> bool {
        let Some(region) = self.regions.get(&region) else {
            return false;
        };
        if offset
            .checked_add(target.len() as u64)
            .is_none_or(|end| end > region.bytes)
        {
            return false;
        }
        match &region.source {
            Source::Mapped(mapping) => {
                // SAFETY: the range was checked against the region, which is fully mapped and
                // cannot shrink. If the client writes to it meanwhile, the checksum detects that.
                unsafe {
                    copy.copy(
                        mapping.address().add(offset as usize),
                        target.as_mut_ptr(),
                        target.len(),
                    );
                }
                true
            }
            Source::File(descriptor) => {
                let whole = read_at(descriptor.as_fd(), target, offset)
                    .is_ok_and(|read| read == target.len());
                if whole {
                    copy.update(target);
                }
                whole
            }
        }
    }
}
