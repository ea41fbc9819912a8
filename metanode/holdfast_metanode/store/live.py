"""The LMDB environment that a running member reads and writes."""

from __future__ import annotations

import os
import threading
from pathlib import Path

import lmdb

_READERS_MAX = 512


class Live:
    """An open environment that closes when it was retired and its last reader has left."""

    def __init__(self, folder: Path, bytes_max: int) -> None:
        self.folder = folder
        self.environment = lmdb.open(
            os.fsencode(folder),
            map_size=bytes_max,
            sync=False,
            metasync=False,
            max_readers=_READERS_MAX,
            readahead=False,
        )
        self._lock = threading.Lock()
        self._readers = 0
        self._retired = False

    def enter(self) -> bool:
        """Keeps it open until `leave`. Returns False if it is retired."""
        with self._lock:
            if not self._retired:
                self._readers += 1
                return True
            return False

    def leave(self) -> None:
        """Ends one `enter`."""
        with self._lock:
            self._readers -= 1
            last = self._retired and self._readers == 0
        if last:
            self.environment.close()

    def retire(self) -> None:
        """Admits no more readers."""
        with self._lock:
            was_retired, self._retired = self._retired, True
            idle = self._readers == 0
        if idle and not was_retired:
            self.environment.close()
