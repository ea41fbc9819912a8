"""Identifies what a KV cache depends on, so that only compatible engines share blocks."""
