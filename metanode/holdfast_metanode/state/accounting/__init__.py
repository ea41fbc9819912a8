"""Charges every row of the store, and every slice, to the tenant that it belongs to."""
