"""Keeps a shared volume whose home is cut off from failing a listing over all volumes."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from holdfast import Cluster, VolumeInfo
from holdfast.errors import HoldfastError

_Result = TypeVar("_Result")


def if_served(cluster: Cluster, volume: VolumeInfo, read: Callable[[], _Result]) -> _Result | None:
    """Returns the result of `read`, or None for a shared volume that cannot be served now."""

    def is_served() -> bool:
        status = cluster.sharing(volume.name).status() if volume.home else None
        return status is None or not (status.is_cut_off or status.problem)

    try:
        return read() if is_served() else None
    except HoldfastError as error:
        # It takes some seconds to find that a site is cut off.
        if volume.home and error.retryable and not is_served():
            return None
        raise
