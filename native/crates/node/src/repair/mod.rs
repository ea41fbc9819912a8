//! Background work that copies or verifies blocks: rebalancing, rebuilding and scrubbing.

pub(crate) mod delete_log;
pub(crate) mod listing;
pub(crate) mod peer_connection;
pub(crate) mod pull;
pub(crate) mod rebalance_tombstones;
pub(crate) mod rebuild;
pub(crate) mod scrub;
