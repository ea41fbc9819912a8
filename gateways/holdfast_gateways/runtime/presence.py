"""Tells the cluster that a mount or an MCP server is using a clone, so that it does not expire."""

from __future__ import annotations

from contextlib import ExitStack
from threading import Event, Thread

import structlog

from holdfast import Volume
from holdfast.errors import HoldfastError

_LOG = structlog.get_logger("presence")
_LEASE_S = 300
_REPLACED_AFTER_S = 30
_CLOSE_S = 2


class Presence:
    """Keeps a lock session without locks, because an idle client leaves no other trace.

    It replaces the session instead of renewing it, and so recovers from the loss of one.
    """

    def __init__(self, volume: Volume) -> None:
        self._volume = volume
        self._session = ExitStack()
        self._closed = Event()
        # Any clone may get an expiry later.
        if volume.permitted_prefixes("read") and volume.info().is_clone:
            self._replace()
            Thread(target=self._run, name="presence", daemon=True).start()

    def close(self) -> None:
        """Waits only briefly for the cluster, since the session ends by itself."""
        self._closed.set()
        (closing := Thread(target=self._session.close, name="presence", daemon=True)).start()
        closing.join(_CLOSE_S)

    def _run(self) -> None:
        while not self._closed.wait(_REPLACED_AFTER_S):
            self._replace()

    def _replace(self) -> None:
        path = self._volume.permitted_prefixes("read")[0]
        try:
            session = self._volume.posix.lock_session(path, _LEASE_S)
        except HoldfastError as error:
            _LOG.warning("failed to report that the clone is in use", error=str(error))
            return
        self._session.close()
        self._session.enter_context(session)
