"""Identifies LoRA adapters in block keys by their weights and scale, not by their name."""

from __future__ import annotations

import logging
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from holdfast.engines._core.counters import Counters
from holdfast.engines._identity.checkpoint import checkpoint_digest
from holdfast.errors import HoldfastError
from holdfast_kvstore.runtime.lru import LruCache

_REQUESTS_MAX = 4_096
_PATHS_MAX = 4_096
"""The most adapter paths to remember. Forgetting one is safe: an engine keeps fewer adapters than
this, so it has evicted that adapter too, and will read its files again."""

Stamp = tuple[tuple[str, int, int, int], ...]
"""The name, size, inode and ctime of each file."""


class _Seen(NamedTuple):
    """The state of an adapter's files at the last check."""

    stamp: Stamp
    digest: bytes | None
    """The files' digest, or None once they have changed: the engine may use either version."""


class Adapters:
    """Hashes the files of LoRA adapters on a background thread."""

    def __init__(self, counters: Counters, log: logging.Logger) -> None:
        self._counters = counters
        self._log = log
        self._pool: ThreadPoolExecutor | None = None
        self._asked: LruCache[str, Future[bytes | None]] = LruCache(_REQUESTS_MAX)
        self._seen: LruCache[str, _Seen] = LruCache(_PATHS_MAX)

    def salt(self, path: str, request: str) -> Future[bytes | None]:
        """Returns a future of the adapter's digest, computed once per `request`. It is None if the
        files cannot be read, or have changed since they were first seen."""
        asked = self._asked.peek(request)
        if asked is None:
            if self._pool is None:
                self._pool = ThreadPoolExecutor(1, thread_name_prefix="holdfast-adapters")
            asked = self._pool.submit(self._digest, path)
            for _, forgotten in self._asked.put(request, asked):
                forgotten.cancel()
        return asked

    def distrust(self, path: str) -> None:
        """Stops offloading for `path`, because a worker has loaded other contents from it."""
        if self._pool is not None:
            self._pool.submit(self._distrust, path)

    def _distrust(self, path: str) -> None:
        seen = self._seen.get(path)
        if seen is not None and seen.digest is not None:
            self._seen.put(path, _Seen(seen.stamp, None))
            self._warn_changed(path)

    def _warn_changed(self, path: str) -> None:
        self._log.warning(
            "requests with adapter %s now run without Holdfast: its files have changed, and the "
            "engine may still compute with the old ones; load changed adapters from a new path",
            path,
        )

    def forget(self, request: str) -> None:
        asked = self._asked.pop(request)
        if asked is not None:
            asked.cancel()

    def close(self) -> None:
        if self._pool is not None:
            self._pool.shutdown(wait=False, cancel_futures=True)

    def _digest(self, path: str) -> bytes | None:
        place = Path(path)
        seen = self._seen.get(path)
        try:
            if seen is not None and (seen.digest is None or seen.stamp == _stamp(place)):
                return seen.digest
            stamp = _stamp(place)
            digest = bytes.fromhex(checkpoint_digest(place))
            changed = _stamp(place) != stamp or (seen is not None and seen.digest != digest)
        except (HoldfastError, OSError, ValueError) as error:
            self._counters.add("adapters_unread")
            self._log.warning("requests with adapter %s run without Holdfast: %s", path, error)
            return None
        if changed:
            self._warn_changed(path)
        self._seen.put(path, seen := _Seen(stamp, None if changed else digest))
        return seen.digest


def _stamp(path: Path) -> Stamp:
    files = sorted(path.iterdir()) if path.is_dir() else [path]
    found = [(file.name, file.stat()) for file in files]
    return tuple((name, stat.st_size, stat.st_ino, stat.st_ctime_ns) for name, stat in found)
