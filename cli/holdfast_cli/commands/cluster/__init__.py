"""Commands that inspect and repair a cluster."""
