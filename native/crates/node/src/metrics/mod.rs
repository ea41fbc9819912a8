//! Counters of the request path, and their snapshot.

pub(crate) mod counters;
pub(crate) mod stats;
pub(crate) mod traffic;
