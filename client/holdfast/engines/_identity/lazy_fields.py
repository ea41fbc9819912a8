"""Fingerprint fields that are slow to compute, such as the digest of a checkpoint."""

from __future__ import annotations

import logging
from collections.abc import Callable
from threading import Lock, Thread

from holdfast.engines._core.connection import Connection
from holdfast.engines._identity.fingerprint import Fields
from holdfast.errors import ConfigInvalid, HoldfastError, Unsupported

Known = Callable[["Fields | None"], object]
_TO_SET = "; set weights to the checkpoint's folder, or identify the weights with weights_id"


class LazyFields:
    """Computes fields once, on a background thread, while the engine starts.

    A failure is counted and logged, and the engine serves without the cluster.
    """

    def __init__(self, connection: Connection, find: Callable[[], Fields]) -> None:
        """`find` computes the fields. It may be slow, and it may raise."""
        self._connection = connection
        self._find = find
        self._lock = Lock()
        self._waiting: list[Known] = []
        self._fields: Fields | None = None
        self._ended = False
        Thread(target=self._run, name="holdfast-fingerprint", daemon=True).start()

    def when_known(self, callback: Known) -> None:
        """Calls the short `callback` with the fields, or None on failure, once they are known."""
        with self._lock:
            if not self._ended:
                self._waiting.append(callback)
                return
        callback(self._fields)

    def _run(self) -> None:
        try:
            self._fields = self._find()
        except Exception as error:  # whatever an engine's own parts raise: others wait for an end
            known = isinstance(error, HoldfastError | OSError | ValueError)
            is_refusal = isinstance(error, ConfigInvalid | Unsupported)
            self._connection.counters.add("facts_missing")
            self._connection.log.log(
                logging.WARNING if is_refusal else logging.ERROR,
                "failed to compute the model's fingerprint, serving goes on without the "
                "cluster: %s%s",
                error,
                "" if is_refusal else _TO_SET,
                exc_info=None if known else error,
            )
        with self._lock:
            self._ended = True
            waiting, self._waiting = self._waiting, []
        for callback in waiting:
            callback(self._fields)
