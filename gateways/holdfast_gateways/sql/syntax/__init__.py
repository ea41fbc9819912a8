"""Reads statements: their kind, and the names that Holdfast resolves for the engine."""
