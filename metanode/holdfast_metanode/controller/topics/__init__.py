"""The leader's rewriting of the segments of topics: merges and compaction."""
