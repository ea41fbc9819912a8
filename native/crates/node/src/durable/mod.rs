//! The data node's part in durable spaces: promises, ordered writes, and repair.
//!
//! `holdfast_quorum` has the rules.

pub(crate) mod census;
pub(crate) mod changes;
pub(crate) mod old_image;
pub(crate) mod promises;
pub(crate) mod put;
pub(crate) mod repair;
mod survey;
pub(crate) mod trust;
