"""The services that tenants and gateways call."""
