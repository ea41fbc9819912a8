"""Commands for KV spaces and their blocks."""
