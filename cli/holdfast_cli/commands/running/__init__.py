"""Commands that set up, start and stop a cluster."""
