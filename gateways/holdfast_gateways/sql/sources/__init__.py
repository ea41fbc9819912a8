"""The sources that a query can read. All are read with the caller's own key."""
