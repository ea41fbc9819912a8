/// A hash map with a fast hash function, for lookups that happen several times per key of a call.
/// The fast hash is safe because no other process can choose the map's keys.
pub(crate) type Numbered<K, V> = std::collections::HashMap<K, V, foldhash::fast::RandomState>;
