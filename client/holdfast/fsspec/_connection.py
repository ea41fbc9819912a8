"""The connection of one file system object in one process."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from holdfast import Cluster, NotFound, Volume
from holdfast.fsspec._errors import os_errors
from holdfast_kvstore.reasons import Reason

_Result = TypeVar("_Result")
_VOLUMES_MAX = 1024


class Connection:
    """A cluster object and the volumes that were opened through it."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self._volumes: dict[str, Volume] = {}

    def volume(self, name: str) -> Volume:
        """Opens a volume or snapshot, unless it is open."""
        volume = self._volumes.get(name)
        if volume is None:
            if len(self._volumes) >= _VOLUMES_MAX:
                self._volumes.clear()
            volume = self._volumes[name] = self.cluster.volume(name)
        return volume

    def call(self, path: str, action: Callable[[Volume, str], _Result]) -> _Result:
        """Calls `action` with the volume of "volume/path" and the path in it. Raises OSError."""
        name, _, inner = path.partition("/")
        with os_errors(path):
            try:
                return action(self.volume(name), inner)
            except NotFound as error:
                if error.reason is not Reason.VOLUME_GONE:
                    raise
            self._volumes.clear()  # A new volume may have the name of the deleted one.
            return action(self.volume(name), inner)
