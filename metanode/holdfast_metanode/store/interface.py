"""The interface of a store. Every implementation passes the suite in tests/metanode/store."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Generic, Protocol, TypeVar

from holdfast_metanode.store.rows import APPLIED
from holdfast_proto import command_pb2 as records

EXPORTED = "data.mdb"
"""The name of the file that `Store.export` writes."""

PIECE_BYTES = 256 << 10
"""Bytes of one piece of a checkpoint on the wire; the last one may be shorter."""
__all__ = ["APPLIED", "read_applied"]
_State = TypeVar("_State")
Changes = dict[bytes, bytes | None]
"""New values by key, and None for a row that is removed."""


class Reader(Protocol):
    """One consistent view; nothing that commits meanwhile shows in it.

    A read that meets a damaged row raises a HoldfastError, and its transaction cannot commit.
    """

    def get(self, key: bytes) -> bytes | None:
        """Returns the value of `key`, or None. Keys have 1 to 511 bytes."""

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yields the rows whose keys begin with `prefix`, in order, from `prefix + start` on."""

    def scan_backwards(self, prefix: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """As `scan`, in descending order, from the last key before `prefix + end` on."""


class Writer(Reader, Protocol):
    """A view that sees its own changes. They commit together unless its context raises."""

    @property
    def fingerprint(self) -> int:
        """A 64-bit digest of all rows, equal on members that have applied the same entries."""

    def put(self, key: bytes, value: bytes) -> bytes | None:
        """Sets `key`, and returns its previous value or None."""

    def delete(self, key: bytes) -> bytes | None:
        """Removes `key`, and returns its value, or None if it was absent."""

    def savepoint(self) -> Savepoint[Any]:
        """An exception in this context undoes the changes made in it, and no others."""


class Transaction(Writer, Protocol):
    """The writer of a store. Its changes can be copied into a store with the same rows."""

    def changes(self) -> Changes:
        """Returns the present value of each row that this transaction has written.

        The caller may keep it, but must write no more.
        """

    def copy(self, changes: Changes) -> None:
        """Applies another store's `changes`, more cheaply than `put` would.

        A savepoint does not undo them, and this transaction's `changes` may leave them out.
        """


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """A durable, complete copy of a store, as of one applied Raft index."""

    index: int
    term: int
    length_bytes: int
    sha256: bytes
    """The SHA-256 of the data key followed by the content. Including the key makes a release
    without encryption refuse an encrypted checkpoint."""
    data_key: bytes = field(default=b"", repr=False)
    """The key of its values, if they are encrypted."""


class Store(Protocol):
    """An ordered key-value store that survives a process crash, with durable checkpoints.

    A commit is not synced, because the Raft log can replay it: the log is compacted only up to a
    checkpoint. One thread writes, and any thread may read.
    """

    @property
    def used_bytes(self) -> int:
        """The size of the state."""

    def read(self) -> AbstractContextManager[Reader]:
        """Returns a view of the last commit. Close it soon, since it keeps pages from reuse."""

    def write(self) -> AbstractContextManager[Transaction]:
        """Begins the next transaction, which an exception in its context rolls back.

        Views of the same thread do not see it while it is open. The writer is the same object each
        time, until a checkpoint is installed.
        """

    def verify(self) -> None:
        """Raises a HoldfastError unless every row is intact and none is missing. Thread-safe.

        A lost row would show in the checksum totals. So success proves that a row that an earlier
        read did not find is really absent. It takes as long as a checkpoint, and may raise OSError.
        """

    def take_checkpoint(self) -> Checkpoint:
        """Makes a verified, durable copy of the last commit, which replaces the last checkpoint.

        It may run while the writer does, but only one call at a time. If a later checkpoint is
        installed meanwhile, that one stays and is returned.
        """

    def export(self, folder: Path) -> Checkpoint:
        """Copies the last commit to the file `EXPORTED` in the empty `folder`; any thread.

        The file's content is what `stage` takes. It is verified as by `verify`.
        """

    def newest_checkpoint(self) -> Checkpoint | None:
        """Returns the last checkpoint that was taken or installed, unless it is damaged."""

    def pieces(self, index: int, offset: int = 0) -> Iterator[bytes]:
        """Yields the checkpoint at `index` from `offset` on, in pieces of `PIECE_BYTES`.

        Raises NotFound if that checkpoint no longer exists, and Corrupt if it is damaged.
        """

    def received_bytes(self, checkpoint: Checkpoint) -> int:
        """Returns how many bytes of `checkpoint` an interrupted `stage` has kept."""

    def stage(self, checkpoint: Checkpoint, pieces: Iterable[bytes], offset: int = 0) -> None:
        """Receives another member's checkpoint beside the live state; any thread.

        `pieces` begin at `offset`, which is 0 or `received_bytes`. Raises Corrupt unless it arrives
        whole and its rows are intact, and whatever `pieces` or the disk raises. What has arrived is
        kept only if `pieces` raises Unavailable.
        """

    def discard_staged(self) -> None:
        """Drops what was staged and not installed. It must not run while `stage` does."""

    def install(self, index: int) -> None:
        """Atomically replaces the state by the staged checkpoint, on the writer's thread.

        Its time does not grow with the state. Raises NotFound if no such checkpoint was staged.
        """

    def empty_trash(self) -> None:
        """Frees the space of what `install` and `discard_staged` have dropped; any thread."""

    def close(self) -> None:
        """Closes the store's files. A second call does nothing."""


def read_applied(reader: Reader) -> records.AppliedRecord:
    """Returns the position of the last applied entry; index 0 in an empty store."""
    return records.AppliedRecord.FromString(reader.get(APPLIED) or b"")


class Savepoint(Generic[_State]):
    """Calls `restore(state)` if its context ends with an exception."""

    __slots__ = ("_restore", "_state")

    def __init__(self, restore: Callable[[_State], None], state: _State) -> None:
        self._restore = restore
        self._state = state

    def __enter__(self) -> None:
        pass

    def __exit__(self, error_type: object, _error: object, _traceback: object) -> None:
        if error_type is not None:
            self.undo()

    def undo(self) -> None:
        self._restore(self._state)
