"""Commands for sites and their policies."""
