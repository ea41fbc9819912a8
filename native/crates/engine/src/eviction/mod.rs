//! Eviction policies of the memory tier.
//!
//! An [`EvictionPolicy`] keeps 32 bits of metadata for each block and returns a [`Ranking`] of
//! them. The engine scans for the blocks that rank worst. It takes its policy from
//! [`crate::EvictionConfig::policy`].

mod clock;
mod ghost;
mod lru;
mod metadata;
mod policy;
mod reuse;
#[cfg(test)]
mod tests;
mod victim_scan;

pub use clock::Clock;
pub(crate) use metadata::position_of_class;
pub use metadata::{BlockKind, EvictionMetadata};
pub use policy::{Admission, EvictionPolicy, PolicyFactory, Ranking};
pub(crate) use victim_scan::{CHUNK_SLOTS, SlotRanks, VictimScan};

/// The built-in policies, by their names in a data node's configuration. The first is the default.
pub const POLICIES: &[(&str, PolicyFactory)] = &[
    ("reuse", || Box::new(reuse::ReusePolicy::default())),
    ("lru", || Box::new(lru::LruPolicy)),
];

/// Returns the built-in policy of this name.
///
/// # Errors
/// Fails if no built-in policy has the name.
pub fn policy_named(name: &str) -> Result<PolicyFactory, crate::ConfigError> {
    let found = POLICIES.iter().find(|(known, _)| *known == name);
    let unknown = || crate::ConfigError::EvictionPolicy {
        name: name.to_owned(),
        known: POLICIES.iter().map(|(known, _)| *known).collect(),
    };
    found.map(|(_, policy)| *policy).ok_or_else(unknown)
}
