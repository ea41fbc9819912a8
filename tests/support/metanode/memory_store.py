"""An in-memory store, with a disk that outlives it: for simulation and tests."""

from __future__ import annotations

import hashlib
import threading
from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from copy import copy
from pathlib import Path

import msgpack

from holdfast_kvstore.errors import Corrupt, NotFound, Unavailable
from holdfast_metanode.store.interface import (
    EXPORTED,
    PIECE_BYTES,
    Changes,
    Checkpoint,
    Reader,
    Savepoint,
    Transaction,
    read_applied,
)
from holdfast_metanode.store.rows import MODULUS, fingerprint


class MemoryDisk:
    """What survives when a `MemoryStore` is dropped: its newest checkpoint."""

    def __init__(self) -> None:
        self.checkpoint: Checkpoint | None = None
        self.content = b""
        self.staged: dict[int, tuple[Checkpoint, bytes]] = {}
        self.received: dict[Checkpoint, bytes] = {}


class _Table:
    def __init__(self, items: dict[bytes, bytes]) -> None:
        self.values = items
        self.keys = sorted(items)
        self.fingerprint = sum(fingerprint(*row) for row in items.items())

    def replace(self, key: bytes, value: bytes | None) -> bytes | None:
        before = self.values.pop(key, None)
        if before is not None:
            self.fingerprint -= fingerprint(key, before)
        if value is not None:
            self.values[key] = value
            self.fingerprint += fingerprint(key, value)
            if before is None:
                insort(self.keys, key)
        elif before is not None:
            del self.keys[bisect_left(self.keys, key)]
        return before


class _View:
    def __init__(self, table: _Table) -> None:
        self._table = table
        self.undo: list[tuple[bytes, bytes | None]] = []

    def get(self, key: bytes) -> bytes | None:
        return self._table.values.get(key)

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        keys = self._table.keys
        first = stop = bisect_left(keys, prefix + start)
        while stop < len(keys) and keys[stop].startswith(prefix):
            stop += 1
        for key in keys[first:stop]:
            value = self._table.values.get(key)
            if value is not None:
                yield key, value

    def scan_backwards(self, prefix: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return reversed([row for row in self.scan(prefix) if row[0] < prefix + end])

    @property
    def fingerprint(self) -> int:
        return self._table.fingerprint % MODULUS

    def put(self, key: bytes, value: bytes) -> bytes | None:
        return self._replace(key, bytes(value))

    def delete(self, key: bytes) -> bytes | None:
        return self._replace(key, None)

    def changes(self) -> Changes:
        return {key: self.get(key) for key, _ in self.undo}

    def copy(self, changes: Changes) -> None:
        for key, value in changes.items():
            self._replace(key, value)

    def _replace(self, key: bytes, value: bytes | None) -> bytes | None:
        previous = self._table.replace(key, value)
        self.undo.append((key, previous))
        return previous

    def savepoint(self) -> Savepoint[int]:
        return Savepoint(self._restore, len(self.undo))

    def _restore(self, kept: int) -> None:
        while len(self.undo) > kept:
            self._table.replace(*self.undo.pop())


class MemoryStore:
    """A `Store` in memory. It starts with what `disk` holds, as after a loss of power."""

    def __init__(self, disk: MemoryDisk | None = None) -> None:
        self._disk = disk or MemoryDisk()
        self._lock = threading.RLock()
        self._table = _load(self._disk.content)
        self._writer = _View(self._table)

    @property
    def used_bytes(self) -> int:
        with self._lock:
            return sum(len(key) + len(value) for key, value in self._table.values.items())

    @contextmanager
    def read(self) -> Iterator[Reader]:
        with self._lock:
            yield _View(self._committed())

    def _committed(self) -> _Table:
        """Returns the rows without the changes of a transaction that is open."""
        if not self._writer.undo:
            return self._table
        table = copy(self._table)
        table.values, table.keys = dict(table.values), list(table.keys)
        for change in reversed(self._writer.undo):
            table.replace(*change)
        return table

    @contextmanager
    def write(self) -> Iterator[Transaction]:
        with self._lock:
            with self._writer.savepoint():
                yield self._writer
            self._writer.undo.clear()

    def verify(self) -> None:
        """Does nothing, because rows in memory cannot be damaged."""

    def take_checkpoint(self) -> Checkpoint:
        with self._lock:
            applied = read_applied(_View(table := self._committed()))
            content: bytes = msgpack.packb(sorted(table.values.items()))
            checkpoint = _describe(applied.index, applied.term, content)
            self._disk.checkpoint, self._disk.content = checkpoint, content
            return checkpoint

    def export(self, folder: Path) -> Checkpoint:
        with self._lock:
            applied = read_applied(_View(table := self._committed()))
            content: bytes = msgpack.packb(sorted(table.values.items()))
        (folder / EXPORTED).write_bytes(content)
        return _describe(applied.index, applied.term, content)

    def newest_checkpoint(self) -> Checkpoint | None:
        return self._disk.checkpoint

    def pieces(self, index: int, offset: int = 0) -> Iterator[bytes]:
        checkpoint, content = self._disk.checkpoint, self._disk.content
        if checkpoint is None or checkpoint.index != index:
            raise NotFound(f"this member has no checkpoint at index {index}: request a newer one")
        return (content[at : at + PIECE_BYTES] for at in range(offset, len(content), PIECE_BYTES))

    def received_bytes(self, checkpoint: Checkpoint) -> int:
        return len(self._disk.received.get(checkpoint, b""))

    def stage(self, checkpoint: Checkpoint, pieces: Iterable[bytes], offset: int = 0) -> None:
        received = [self._disk.received.pop(checkpoint, b"")[:offset]]
        try:
            received.extend(pieces)
        except Unavailable:
            self._disk.received = {checkpoint: b"".join(received)}
            raise
        content = b"".join(received)
        if _describe(checkpoint.index, checkpoint.term, content) != checkpoint:
            raise Corrupt(f"checkpoint of index {checkpoint.index} is incomplete")
        with self._lock:
            self._disk.staged = {checkpoint.index: (checkpoint, content)}

    def discard_staged(self) -> None:
        with self._lock:
            self._disk.staged.clear()

    def install(self, index: int) -> None:
        with self._lock:
            staged = self._disk.staged.pop(index, None)
            if staged is None:
                raise NotFound(f"no checkpoint of index {index} was staged")
            self._disk.checkpoint, self._disk.content = staged
            self._table = _load(self._disk.content)
            self._writer = _View(self._table)

    def empty_trash(self) -> None:
        """Does nothing, because this store has no trash."""

    def close(self) -> None:
        """Does nothing, because this store has no files."""


def _load(content: bytes) -> _Table:
    return _Table(dict(msgpack.unpackb(content)) if content else {})


def _describe(index: int, term: int, content: bytes) -> Checkpoint:
    return Checkpoint(index, term, len(content), hashlib.sha256(content).digest())
