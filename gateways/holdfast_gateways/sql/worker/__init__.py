"""The worker process, which plans and runs statements on DuckDB."""
