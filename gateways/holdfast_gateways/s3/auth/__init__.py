"""Verifies the signatures of requests."""
