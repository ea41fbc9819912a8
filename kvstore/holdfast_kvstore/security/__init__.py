"""Secrets, tickets, tokens, certificates and the audit log's definitions."""
