"""Merges a clone into its origin."""
