"""The acceptance test of a deployed cluster: the work of `holdfast validate`."""
