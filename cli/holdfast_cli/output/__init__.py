"""Formats what commands print: tables, JSON, help and summaries of the cluster's state."""
