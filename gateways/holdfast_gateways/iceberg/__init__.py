"""The Iceberg REST catalog. A warehouse is a volume; see docs/guides/tables.md."""
