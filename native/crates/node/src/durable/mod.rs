//! The data node's part in durable spaces: promises, ordered writes, and repair.
//!
//! `holdfast_quorum` has the rules. Clients that do not offer `FEATURE_STAMPS` write without a
//! promise; their writes get the lowest stamps that replace what this node has, so that they never
//! override a write that they did not see.

mod census;
mod changes;
mod old_image;
mod promises;
mod put;
mod repair;
mod survey;
mod trust;

pub use census::{Census, CountedBlock};
pub(crate) use changes::{Change, change_records};
pub use old_image::Purged;
pub(crate) use promises::Promises;
pub(crate) use put::{capacity, check_capacity, reserve, reserve_over};
pub(crate) use repair::RepairState;
pub use repair::{RepairNeeds, Repaired};
pub(crate) use trust::Trust;
