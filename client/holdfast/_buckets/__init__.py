"""Access to other object stores, for CLI commands and jobs. It needs the extra `buckets`."""
