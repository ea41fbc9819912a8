"""SQL through the gateway, beside DuckDB and DataFusion on local files."""
