"""What the steps of a merge leave for each other, in the private rows of the staged volume."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from enum import Enum
from itertools import islice

from holdfast_kvstore.objects.names import directories_above
from holdfast_metanode.commands.files.context import Batch
from holdfast_metanode.state.namespace.rows import rows_prefix
from holdfast_proto import namespace_pb2 as ns

_PAGE_ROWS = 64
_WORK_PER_ROW = 4
RENAMES, DELETIONS, PUTS, CONTESTED, FORCED = b"R", b"D", b"P", b"C", b"F"
"""The key prefixes of the queues. `FORCED` holds answers, and the others hold paths."""


class Table(bytes, Enum):
    """The key prefixes of the tables. A row is found by a digest, as a path can exceed a key."""

    EXCLUDED = b"E"
    ABOVE_EXCLUDED = b"H"
    ANSWERS = b"A"
    KEPT = b"K"
    """The files and repositories in which the source's changes are not applied one by one."""
    FORMER_PATHS = b"O"
    """The old path of each rename that was repeated, by its new path."""
    SOURCE_MOVES = b"S"
    TARGET_MOVES = b"T"
    OVERWRITTEN = b"W"
    ABOVE_OVERWRITTEN = b"X"


class Plan:
    """Queues, which a phase works through in order, and tables, in which it looks up paths."""

    def __init__(self, batch: Batch, progress: ns.MergeProgress) -> None:
        self._batch, self._writer, self._progress = batch, batch.writer, progress
        self._prefix = rows_prefix(progress.staged.private_rows)

    def current(self, queue: bytes) -> bytes:
        """Returns the prefix of a queue that a comparison fills. The trees are compared again after
        the renames, and that comparison uses new queues in place of the first ones."""
        return queue + (b"2" if self._progress.rename_rounds else b"1")

    def add(self, queue: bytes, key: bytes, value: bytes | None) -> None:
        """Adds an item to a queue, or removes it if `value` is None."""
        self._batch.other_work += 1
        if value is None:
            self._writer.delete(self._prefix + queue + key)
        else:
            self._writer.put(self._prefix + queue + key, value)

    def force(self, answer: ns.MergeAnswer) -> None:
        """Queues a change that is made whatever the target has at its path."""
        self._progress.forced += 1
        self.add(FORCED, self._progress.forced.to_bytes(4), answer.SerializeToString())

    def items(self, queue: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yields the keys and values of a queue after the cursor, and advances the cursor."""
        prefix, progress = self._prefix + queue, self._progress
        while rows := list(islice(self._writer.scan(prefix, progress.cursor + b"\0"), _PAGE_ROWS)):
            for key, value in rows:
                progress.cursor = key[len(prefix) :]
                self._batch.other_work += _WORK_PER_ROW
                yield progress.cursor, value

    def has(self, table: Table) -> bool:
        return table.value in self._progress.tables

    def put(self, table: Table, key: bytes, value: bytes = b"+") -> None:
        if not self.has(table):
            self._progress.tables += table.value
        self.add(table.value, _digest(key), value)

    def get(self, table: Table, key: bytes) -> bytes | None:
        if not self.has(table):
            return None
        self._batch.other_work += 1
        return self._writer.get(self._prefix + table.value + _digest(key))

    def mapped(self, table: Table, path: bytes) -> bytes | None:
        """Maps a path by a table of renames: by its own, or by the nearest directory's."""
        if self.has(table):
            for start in (path, *reversed(directories_above(path))):
                if other := self.get(table, start):
                    return other + path[len(start) :]
        return None

    def answer(self, path: bytes) -> ns.MergeAnswer:
        """Returns the client's answer for a path. Without one, the verdict is a conflict."""
        return ns.MergeAnswer.FromString(self.get(Table.ANSWERS, path) or b"")


def inode_mark(number: int) -> bytes:
    """Returns a key for a table that no path has."""
    return b"\0%d" % number


def _digest(key: bytes) -> bytes:
    return hashlib.blake2b(key, digest_size=16).digest()
