"""Records a failure of the flash, so that the next start does not trust its contents."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import structlog

from holdfast_datanode.identity import write_durably
from holdfast_kvstore.runtime.jobs import Job

_log = structlog.get_logger(__name__)
_LOOK_S = 1.0
_ERRORS = ("flash_write_errors", "flash_sync_errors", "flash_read_errors")


class FlashWatch(Job):
    """Watches for flash failures. A failed flash can miss deletes, so after a restart it could
    bring deleted blocks back.

    To prevent that, the native node creates `failed_file` before it acknowledges such a delete.
    This job writes the error counts into the file.
    """

    name = "flash"

    def __init__(self, stats: Callable[[], Mapping[str, Any]], failed_file: Path) -> None:
        super().__init__()
        self._stats = stats
        self._failed_file = failed_file
        self._failed = False
        self._silent = False

    def work(self) -> float:
        stats = self._stats()
        errors = {name: int(stats.get(name, 0)) for name in _ERRORS}
        if stats.get("flash_failed", 0) and not self._failed:
            write_durably(self._failed_file, json.dumps(errors).encode() + b"\n")
            self._failed = True
            _log.error("flash failed; serving from memory only", **errors)
        silent = bool(stats.get("flash_silent", 0))
        if silent != self._silent:
            self._silent = silent
            _log.warning("flash is unresponsive" if silent else "flash is responsive again")
        return _LOOK_S

    def status(self) -> dict[str, int]:
        """Returns whether the flash has failed since the start, and whether it is unresponsive."""
        return {"failed": int(self._failed), "silent": int(self._silent)}
