"""Ends the retentions whose time is over, and carries the others over a restart."""

from __future__ import annotations

import json
import time
from base64 import b64decode, b64encode
from collections.abc import Sequence
from pathlib import Path

import structlog

from holdfast_datanode.identity import write_durably
from holdfast_kvstore.runtime.jobs import Job
from holdfast_native import EncryptionKey, Retentions

_log = structlog.get_logger(__name__)
_VERSION = 1
_CONTEXT = b"retentions"
_STEP_S = 0.5
_SAVED_BYTES_PER_S = 256 << 10
"""A large file is rewritten less often, to spare the disk of the data directory."""


class RetentionWorker(Job):
    """Saves the retentions when they have changed, and once more when the node stops."""

    name = "retention"

    def __init__(self, retentions: Retentions, path: Path, keys: Sequence[EncryptionKey]) -> None:
        """Restores the retentions in the file `path`. `keys` are the master keys, if any."""
        super().__init__()
        self._retentions = retentions
        self._path = path
        self._keys = keys
        self._saved_changes = 0
        self._next_save_s = 0.0
        try:
            self._restore()
        except FileNotFoundError:
            pass
        except (OSError, ValueError, TypeError, KeyError, OverflowError) as error:
            # The error's text could quote the file, which has the ids of sessions.
            _log.warning(
                "the retentions cannot be restored, so their blocks are cached as usual",
                path=str(path),
                error=type(error).__name__,
            )

    def work(self) -> float:
        ends_at_s = time.monotonic() + _STEP_S
        while self._retentions.pin_restored():
            if self.is_stopping or time.monotonic() >= ends_at_s:
                break
        changes = self._retentions.sweep()
        if time.monotonic() >= self._next_save_s:
            self._save(changes)
        return max(0, ends_at_s - time.monotonic())

    def finish(self) -> None:
        try:
            self._save(self._retentions.sweep())
        except OSError as error:
            _log.warning("failed to save the retentions", error=str(error))

    def _save(self, changes: int) -> None:
        if changes == self._saved_changes:
            return
        rows = [
            (
                tenant,
                space,
                b64encode(name).decode(),
                idle_ms,
                released_ms,
                b64encode(blocks).decode(),
            )
            for tenant, space, name, idle_ms, released_ms, blocks in self._retentions.save()
        ]
        data = json.dumps({"version": _VERSION, "saved_at_s": time.time(), "rows": rows}).encode()
        write_durably(self._path, self._keys[0].seal(_CONTEXT, data) if self._keys else data)
        self._saved_changes = changes
        self._next_save_s = time.monotonic() + len(data) / _SAVED_BYTES_PER_S

    def _restore(self) -> None:
        data = self._path.read_bytes()
        opened = (key.open(_CONTEXT, data) for key in self._keys)
        content = json.loads(next(filter(None, opened), data))
        if content["version"] != _VERSION:
            raise ValueError("the file has an unknown version")
        saved = [
            (tenant, space, b64decode(name), idle_ms, released_ms, b64decode(blocks))
            for tenant, space, name, idle_ms, released_ms, blocks in content["rows"]
        ]
        age_s = max(0, time.time() - content["saved_at_s"])
        self._retentions.restore(saved, round(age_s * 1000))
