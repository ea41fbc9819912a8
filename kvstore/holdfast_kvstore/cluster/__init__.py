"""The cluster map, and the spaces, redundancy and sites that it describes."""
