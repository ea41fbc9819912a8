"""Turns on TLS and encryption in every local cluster, for `make test SECURE=1`."""

from dataclasses import replace
from pathlib import Path

import holdfast


def exactly(layout, directory=None):
    """Returns a `LocalCluster` that the switch leaves alone."""
    cluster = holdfast.LocalCluster(layout, directory)
    cluster.layout = layout
    return cluster


def secure_every_local_cluster(patch):
    construct = holdfast.LocalCluster.__init__

    def construct_secure(self, layout, directory=None):
        # An existing directory keeps the choice with which it was created.
        is_new = directory is None or not (Path(directory) / "cluster.json").exists()
        secure = replace(layout, tls=True, encryption=layout.encryption or is_new)
        construct(self, secure, directory)

    patch.setattr(holdfast.LocalCluster, "__init__", construct_secure)
