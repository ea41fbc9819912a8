//! The client's view of the cluster: the map, the nodes and their addresses.

pub(crate) mod credential;
pub(crate) mod map;
pub(crate) mod peer;
pub(crate) mod resolver;
pub(crate) mod subnets;
pub(crate) mod view;
