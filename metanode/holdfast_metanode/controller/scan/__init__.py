"""The leader's scan, which compares the metadata with the chunks on the data nodes."""
