//! Counters of the request path, and their snapshot.

pub(crate) mod cache_use;
pub(crate) mod counters;
pub(crate) mod reuse_sampler;
pub(crate) mod space_traffic;
pub(crate) mod stats;
pub(crate) mod traffic;
