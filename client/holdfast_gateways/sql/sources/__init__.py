"""What a query can read. Every byte comes through the client of the caller's key."""
