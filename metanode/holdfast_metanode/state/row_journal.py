"""Remembers which tenants and spaces were written, so that nobody has to compare them all."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Iterable
from itertools import takewhile

from holdfast_metanode.state import tables

_TABLES = frozenset(tables.SPACES + tables.TENANTS)
_ROWS_MAX = 16_384


class RowJournal:
    """The keys of the latest writes to both tables, by Raft index, in memory. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._complete_after = 0
        self._rows: deque[tuple[int, bytes]] = deque()

    def skip_to(self, index: int) -> None:
        """Notes that the entries up to `index` may have written any row."""
        with self._lock:
            self._complete_after = index
            self._rows.clear()

    def note(self, index: int, keys: Iterable[bytes]) -> None:
        """Notes the rows of a transaction that ends with entry `index`, before it commits."""
        if rows := [(index, key) for key in keys if key[0] in _TABLES]:
            with self._lock:
                self._rows += rows
                while len(self._rows) > _ROWS_MAX:
                    self._complete_after = self._rows.popleft()[0]

    def written_after(self, index: int, table: bytes) -> set[bytes] | None:
        """Returns the keys that later entries wrote or deleted, or None if it has forgotten any."""
        with self._lock:
            later = takewhile(lambda row: row[0] > index, reversed(self._rows))
            is_complete = index >= self._complete_after
            return {key for _, key in later if key.startswith(table)} if is_complete else None
