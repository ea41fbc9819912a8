"""Commands for volumes and their files."""
