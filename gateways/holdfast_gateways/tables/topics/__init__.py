"""Keeps Iceberg tables up to date with topics. docs/guides/topic-tables.md describes it."""
