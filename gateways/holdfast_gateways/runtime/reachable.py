"""Lets a listing of all volumes skip shared volumes whose home site is unreachable."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from holdfast import Cluster, VolumeInfo
from holdfast.errors import Unavailable

_Result = TypeVar("_Result")


def if_served(cluster: Cluster, volume: VolumeInfo, read: Callable[[], _Result]) -> _Result | None:
    """Returns the result of `read`, or None for a shared volume that cannot be served now."""
    if not volume.home:
        return read()
    status = cluster.sharing(volume.name).status()
    try:
        return None if status.is_cut_off or status.problem else read()
    except Unavailable:
        # The home site has just become unreachable, or has stopped serving the volume.
        if status.home == status.site:
            raise
        return None
