"""Passes a mount on to another process, while programs go on using it."""
