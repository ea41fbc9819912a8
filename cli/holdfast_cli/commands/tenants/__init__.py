"""Commands for tenants, their keys and their audit logs."""
