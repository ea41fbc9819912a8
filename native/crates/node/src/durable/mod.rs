//! The data node's part in durable spaces: promises, ordered writes, and repair.
//!
//! `holdfast_quorum` has the rules.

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
