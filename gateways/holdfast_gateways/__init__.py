"""Gateways: stateless servers that translate a protocol into calls of the public API."""
