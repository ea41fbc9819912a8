use holdfast_wire::KeyStatus;

use crate::ops::request::RequestKind;

/// What a call does with its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperationKind {
    /// Check which keys are stored.
    Exists,
    /// Read blocks into segments.
    Get,
    /// Write blocks from segments.
    Put,
    /// Remove blocks.
    Delete,
    /// Protect blocks from eviction for a time.
    Pin,
    /// Fetch the metadata of blocks.
    Stat,
    /// List the space's retentions, or release one. It takes no keys, and has a status for each
    /// node of the map.
    Retentions,
}

impl OperationKind {
    /// Whether all nodes that may hold a key are asked at once, instead of one at a time.
    pub(crate) fn asks_all(self) -> bool {
        !matches!(self, Self::Exists | Self::Get)
    }

    pub(crate) fn request(self) -> RequestKind {
        match self {
            Self::Exists => RequestKind::Exists,
            Self::Get => RequestKind::Get,
            Self::Put => RequestKind::Put,
            Self::Delete => RequestKind::Delete,
            Self::Pin => RequestKind::Pin,
            Self::Stat => RequestKind::Stat,
            Self::Retentions => RequestKind::Retentions,
        }
    }

    pub(super) fn served(self, status: KeyStatus) -> bool {
        match self {
            Self::Put => matches!(status, KeyStatus::Stored | KeyStatus::Present),
            _ => status == KeyStatus::Hit,
        }
    }
}
