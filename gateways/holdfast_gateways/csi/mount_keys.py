"""The access keys of mounts.

The driver finds its keys by their descriptions in the cluster, and stores no list of them. So it
can still find and revoke every key after a crash.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from holdfast import AccessKey, Cluster
from holdfast.errors import NotFound
from holdfast_gateways.csi.names import digest

_MARK = "holdfast-csi:"
_NODE_CHARACTERS_MAX = 160


class MountKeys:
    """The access keys of one Kubernetes node's mounts.

    A node is identified by a random id in `id_file` together with its name, because names can
    repeat, and so can the ids of nodes whose disks are copies of one image.
    """

    def __init__(self, cluster: Cluster, node: str, id_file: Path) -> None:
        self._cluster = cluster
        self._node = node[:_NODE_CHARACTERS_MAX]
        with id_file.open("a") as file:
            if not file.tell():
                print(secrets.token_hex(8), file=file, flush=True)
                os.fsync(file.fileno())
        self._prefix = f"{_MARK}{digest(id_file.read_text().strip() + node, 16)}:"

    def description(self, path: str) -> str:
        return f"{self._prefix}{digest(path, 16)} on {self._node}"

    def create(self, volume_id: str, path: str, *, read_only: bool) -> AccessKey:
        return self._cluster.keys.create(
            volumes=[volume_id.partition("@")[0]],
            actions=["read", "list"] if read_only else ["read", "list", "write", "delete"],
            description=self.description(path),
        )

    def list(self) -> list[AccessKey]:
        return [it for it in self._cluster.keys.list() if it.description.startswith(self._prefix)]


def revoke(cluster: Cluster, keys: Iterable[AccessKey]) -> None:
    """Revokes those of the keys that still exist."""
    for key in keys:
        with suppress(NotFound):
            cluster.keys.revoke(key.id)


def revoke_keys_of_volume(cluster: Cluster, name: str) -> None:
    """Revokes the keys of a volume's mounts, including those left by nodes that never returned."""
    of_mounts = (it for it in cluster.keys.list() if it.description.startswith(_MARK))
    revoke(cluster, (it for it in of_mounts if it.volumes == (name,)))
