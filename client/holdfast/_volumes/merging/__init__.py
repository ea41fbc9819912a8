"""The client's part of a merge: whatever needs patterns, or the content of files."""
