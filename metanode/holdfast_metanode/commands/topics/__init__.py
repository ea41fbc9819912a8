"""Commands that manage and maintain topics. Appends are sent in batches, like file operations."""
