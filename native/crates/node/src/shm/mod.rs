//! The shared-memory transport: views of the node's extents, and regions that clients offer.

pub(crate) mod offered;
pub(crate) mod read_pins;
pub(crate) mod regions;
pub(crate) mod views;
