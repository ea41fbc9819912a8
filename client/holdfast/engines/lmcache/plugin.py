"""A backend for LMCache's adapter of native connectors."""

from __future__ import annotations

import itertools
import logging
import time
from collections.abc import Sequence
from importlib import metadata
from threading import Lock
from typing import Any

from holdfast.engines._core.connection import Connection
from holdfast.engines._core.counters import Counters
from holdfast.engines._identity.checkpoint import checkpoint_digest
from holdfast.engines._identity.file_watch import FileWatch
from holdfast.engines._identity.fingerprint import FieldValue
from holdfast.engines.lmcache.batch import Batch, Completion, CompletionQueue, Kind
from holdfast.engines.lmcache.dispatcher import Dispatcher
from holdfast.engines.lmcache.object_name import ObjectName, UnfitNameError
from holdfast.engines.lmcache.patches import calling_serde
from holdfast.engines.lmcache.settings import LmcacheSettings
from holdfast.engines.lmcache.shard_shapes import ShardShapes, starts_at_random
from holdfast.engines.lmcache.span import Pool
from holdfast.errors import DeadlineExceeded
from holdfast_native import rdma_devices

_LOG = logging.getLogger("holdfast.engines.lmcache")
_UNFIT_MESSAGES = {
    "weights_changed": "the files in `weights` changed after this server started: restart the "
    "server and its engines",
    "unstable_hash": (
        "chunk hashes have fewer than 128 bits, so they can collide, and Python's built-in hash "
        "also differs between processes: start `lmcache server` with `--hash-algorithm blake3`"
    ),
    "random_start": (
        "chunk hashes have a seed that is random in each process: start `lmcache server` with "
        "PYTHONHASHSEED=0 in its environment"
    ),
    "unknown_shapes": (
        "an engine divides its KV among several workers, and the names do not say whether by heads "
        'or by layers: use "type": "plugin" with "class_name": "HoldfastAdapter"'
    ),
    "unsalted": (
        "weights_vary is set, so a request needs a cache_salt that identifies its adapter and "
        "the version of the weights"
    ),
    "unknown_form": "LMCache's object names have an unsupported format",
}


class HoldfastPlugin:
    """LMCache's interface for asynchronous backends. It is thread-safe and never blocks.

    Each `submit_` method returns a batch number. When `event_fd` becomes readable,
    `drain_completions` returns the results. Only invalid settings raise; an unreachable cluster
    causes misses.
    """

    def __init__(self, pool: Pool | None = None, /, **params: Any) -> None:
        """Raises ConfigInvalid or InvalidArgument for invalid settings.

        Args:
            pool: LMCache's memory pool, which is closed with the plugin. Only objects in it use
                RDMA.
            params: The fields of `LmcacheSettings`.
        """
        settings = LmcacheSettings.of(params)
        self.counters = Counters()
        self.shapes = ShardShapes()
        """The tensor shapes, which only `HoldfastAdapter` receives; a `native_plugin` gets none."""
        self._settings = settings
        self._completions = CompletionQueue()
        self._numbers = itertools.count(1)
        self._lock = Lock()
        self._waiting = 0
        self._closed = False
        self._logged: set[str] = set()
        self._weights = None if settings.weights is None else FileWatch(settings.weights)
        self._weights_changed = False
        fields = _fields(settings)
        self._connection = Connection(settings, self.counters, _LOG)
        self._pool = pool
        if pool is not None:
            self._connection.will_use([pool.region])
        elif settings.transport in ("auto", "rdma") and rdma_devices():
            _LOG.warning(
                "RDMA is disabled, because LMCache did not pass the address of its memory pool: "
                'configure `"type": "plugin"` with `"class_name": "HoldfastAdapter"`'
            )
        self._dispatcher = Dispatcher(self._connection, fields, settings.bytes_in_flight_max, pool)

    def event_fd(self) -> int:
        """Returns a descriptor that is readable while there are completions to drain."""
        return self._completions.descriptor

    def submit_batch_get(self, keys: Sequence[str], memoryviews: Sequence[memoryview]) -> int:
        """Starts loading each object into its buffer, which is in use until the batch completes.

        The buffer of an object that is not loaded has undefined contents.
        """
        return self._submit(Kind.LOAD, keys, memoryviews, self._settings.load_deadline_ms)

    def submit_batch_set(self, keys: Sequence[str], memoryviews: Sequence[memoryview]) -> int:
        """Starts storing each object. Its buffer must not change until the batch completes."""
        return self._submit(Kind.SAVE, keys, memoryviews, self._settings.save_deadline_ms)

    def submit_batch_exists(self, keys: Sequence[str]) -> int:
        return self._submit(Kind.LOOKUP, keys, (), self._settings.lookup_deadline_ms)

    def submit_batch_delete(self, keys: Sequence[str]) -> int:
        """Starts deleting objects. A batch above `objects_waiting_max` is deleted in parts.

        A missing object counts as deleted; otherwise LMCache would keep trying to evict objects
        that the cluster has already evicted.
        """
        number = next(self._numbers)
        self._delete_some(number, keys, [])
        return number

    def drain_completions(self) -> list[Completion]:
        """Returns (number, ok, error, results) for each batch completed since the last call.

        `ok` is whether every object was loaded or stored. `results` has one bool for each key, or
        is None for a save.
        """
        return self._completions.take()

    def close(self) -> None:
        """Fails the batches in flight and disconnects. No buffer is accessed after it returns."""
        with self._lock:
            closed, self._closed = self._closed, True
        if closed:
            return
        self._dispatcher.close()
        self._connection.close()
        self._completions.close()
        if self._pool is not None:
            try:
                self._pool.region.close()
            except DeadlineExceeded as error:
                _LOG.warning("failed to unregister LMCache's memory pool: %s", error)
        _LOG.info("closed; counters: %s", dict(self.counters.totals()))

    def _submit(
        self, kind: Kind, keys: Sequence[str], views: Sequence[memoryview], deadline_ms: int
    ) -> int:
        number = next(self._numbers)
        until = time.monotonic() + deadline_ms / 1000
        batch = Batch(number, kind, self._names(keys), _memory(views), until, self._completed)
        if kind.moves_bytes and len(batch.views) != len(keys):
            self._refuse(batch, "memory_does_not_fit_keys")
        elif not self._admitted(len(keys)):
            self._refuse(batch, self._why_not_admitted())
        else:
            self._dispatcher.take(batch)
        return number

    def _delete_some(self, number: int, keys: Sequence[str], gone: list[bool]) -> None:
        """Deletes the next part of `keys`. `gone` holds the results for the earlier keys."""
        left = len(keys) - len(gone)
        some = keys[len(gone) : len(gone) + max(1, self._settings.objects_waiting_max // 4)]
        if not self._admitted(len(some)):
            self.counters.add(f"objects_refused/{self._why_not_admitted()}", left)
            self._completions.add((number, True, "", [*gone, *[False] * left]))
            return

        def answered(batch: Batch, completion: Completion) -> None:
            self._dismiss(len(batch.names))
            gone.extend(completion[3] or ())
            if len(gone) < len(keys):
                self._delete_some(number, keys, gone)
            else:
                self._completions.add((number, True, "", gone))

        until = time.monotonic() + self._settings.save_deadline_ms / 1000
        self._dispatcher.take(Batch(number, Kind.DELETE, self._names(some), (), until, answered))

    def _admitted(self, keys: int) -> bool:
        with self._lock:
            fits = self._waiting + keys <= self._settings.objects_waiting_max
            if self._closed or not fits:
                return False
            self._waiting += keys
            return True

    def _why_not_admitted(self) -> str:
        return "closed" if self._closed else "too_many_waiting"

    def _refuse(self, batch: Batch, why: str) -> None:
        self.counters.add(f"objects_refused/{why}", len(batch.names))
        with self._lock:
            # Count the batch as waiting, because `_completed` subtracts every batch.
            self._waiting += len(batch.names)
        batch.failed(why, len(batch.names))
        batch.ended()

    def _completed(self, batch: Batch, completion: Completion) -> None:
        self._dismiss(len(batch.names))
        self._completions.add(completion)

    def _dismiss(self, keys: int) -> None:
        with self._lock:
            self._waiting -= keys

    def _names(self, keys: Sequence[str]) -> list[ObjectName | None]:
        if keys and starts_at_random():
            self._log_unfit("random_start", len(keys))
            return [None] * len(keys)
        if keys and self._weights_differ():
            self._log_unfit("weights_changed", len(keys))
            return [None] * len(keys)
        return [self._name(key) for key in keys]

    def _weights_differ(self) -> bool:
        """Returns whether the weight files have ever changed. Engines start and reload without this
        server's knowledge, so after a change any object may come from either version."""
        if self._weights is not None and not self._weights_changed and self._weights.changed():
            self._weights_changed = True
        return self._weights_changed

    def _name(self, key: str) -> ObjectName | None:
        try:
            name = ObjectName.parse(key)
            if self._settings.weights_vary and not name.is_salted:
                raise UnfitNameError("unsalted")
            return self.shapes.tagged(name)
        except UnfitNameError as unfit:
            self._log_unfit(unfit.reason, 1)
            return None

    def _log_unfit(self, reason: str, objects: int) -> None:
        self.counters.add(f"objects_refused/{reason}", objects)
        if reason not in self._logged:
            self._logged.add(reason)
            _LOG.error("objects are not loaded or saved: %s", _UNFIT_MESSAGES[reason])


def _memory(views: Sequence[memoryview]) -> Sequence[memoryview]:
    """Wraps LMCache's buffers, which may be plain bytes. Returns () if one is not a buffer."""
    try:
        return [memoryview(view) for view in views]
    except TypeError:
        return ()


def _fields(settings: LmcacheSettings) -> dict[str, FieldValue]:
    digest = None
    if settings.weights is not None:
        digest = checkpoint_digest(settings.weights)
    serde = calling_serde()
    return {
        **({"serde": serde} if serde else {}),
        "engine": "lmcache",
        "object_format": settings.object_format or _lmcache_version(),
        "kv_dtype": settings.kv_dtype,
        "layout": settings.layout,
        "weights": digest,
        "model_revision": settings.model_revision,
    }


def _lmcache_version() -> str:
    """Returns LMCache's major.minor version, because its object layout has no version number."""
    try:
        return ".".join(metadata.version("lmcache").split(".")[:2])
    except metadata.PackageNotFoundError:
        return "unknown"
