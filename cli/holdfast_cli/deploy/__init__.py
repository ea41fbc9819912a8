"""Turns a list of hosts into the files that run a cluster: the work of `holdfast init`."""
