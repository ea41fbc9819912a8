"""Copies trees between this machine and volumes, for `cp`, `mv` and `sync`."""
