"""Commands on the audit logs."""
