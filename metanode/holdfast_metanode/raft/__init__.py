"""The Raft host, which drives the native core with an injected clock, network and disk."""
