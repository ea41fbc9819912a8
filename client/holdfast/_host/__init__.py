"""Reads that the processes of one host share, so that their bytes cross the network once."""
