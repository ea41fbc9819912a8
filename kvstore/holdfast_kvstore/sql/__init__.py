"""Definitions that the SQL gateway and its clients share."""
