/// Returns a random number from the operating system. The standard hasher would not do, because
/// forked processes share its keys.
///
/// # Panics
/// If the kernel has no `getrandom`.
#[must_use]
pub fn random_number() -> u64 {
    getrandom::u64().expect("every supported kernel has getrandom")
}
