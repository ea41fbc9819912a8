"""Commands for topics, triggers and functions."""
