"""Notices that the cluster refuses the mount's key, although calls are served from caches."""

from __future__ import annotations

import errno
from math import inf
from time import monotonic

import structlog

from holdfast import Volume
from holdfast.errors import PermissionDenied, Unauthenticated
from holdfast_gateways.fuse.protocol import failure

_LOG = structlog.get_logger("mount")
_VALID_S = 0.75
"""How long a response of the cluster counts."""


class KeyCheck:
    """The cluster's latest response to the mount's key. Thread-safe."""

    def __init__(self, volume: Volume, position: int) -> None:
        self._volume = volume
        self._asked_at_s = -inf
        self.is_denied = False
        self.position = position
        """The position of the change log in the latest response."""

    def verify(self) -> None:
        """Raises EACCES if the key is refused. It asks the cluster, unless it has just done so."""
        if (now_s := monotonic()) - self._asked_at_s > _VALID_S:
            try:
                self.position, self.is_denied = self._volume.info().position, False
            except (PermissionDenied, Unauthenticated) as error:
                if not self.is_denied:
                    _LOG.warning("the mount's key is refused", error=str(error))
                self.is_denied = True
            self._asked_at_s = now_s
        if self.is_denied:
            raise failure(errno.EACCES)

    def verify_if_denied(self) -> None:
        """Calls `verify` if the key was last refused, because a suspension can end."""
        if self.is_denied:
            self.verify()
