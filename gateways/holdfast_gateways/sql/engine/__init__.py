"""Runs DuckDB in lockdown: it reads only the files that a call gives it."""
