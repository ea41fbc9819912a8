"""Computes slow fingerprint fields, such as a checkpoint's digest, and then opens the space."""

from __future__ import annotations

import logging
from collections.abc import Callable
from threading import Event, Lock, Thread

from holdfast.engines._core.connection import Connection
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines._identity.fingerprint import Fields, Fingerprint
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
        except Exception as error:  # Whatever the engine raises, the callbacks must still run.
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


class Opening:
    """Opens the space in the background once all fingerprint fields are known."""

    def __init__(
        self,
        connection: Connection,
        label: str,
        fields: Fields,
        slow: LazyFields,
        block_bytes: int,
        readers: int = 1,
    ) -> None:
        """`fields` are those already known. See `Connection.open` for the other arguments."""
        self._connection = connection
        self._label = label
        self._fields = fields
        self._block_bytes = block_bytes
        self._readers = readers
        self._handle: SpaceHandle | None = None
        self._settled = Event()
        slow.when_known(self._known)

    def handle(self) -> SpaceHandle | None:
        """Returns the space's handle, or None while the fingerprint is not known."""
        return self._handle

    def wait(self, timeout_s: float) -> None:
        """Waits until the space is open or refused, or its fingerprint has failed."""
        self._settled.wait(timeout_s)

    def _known(self, found: Fields | None) -> None:
        if found is None:
            self._settled.set()
            return
        fingerprint = Fingerprint({**self._fields, **found})
        self._handle = self._connection.open(
            self._label, fingerprint, self._block_bytes, readers=self._readers
        )
        self._handle.when_settled(self._settled.set)
