"""Mechanisms that every daemon and client shares."""
