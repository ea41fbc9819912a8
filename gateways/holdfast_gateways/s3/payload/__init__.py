"""Decodes and verifies the bodies of requests."""
