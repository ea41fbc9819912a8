"""The stored audit logs."""
