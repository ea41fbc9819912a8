use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};

/// Returns a random number from the standard hasher, which the operating system seeds.
pub(crate) fn random_number() -> u64 {
    RandomState::new().build_hasher().finish()
}
