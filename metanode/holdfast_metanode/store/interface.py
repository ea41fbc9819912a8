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
        """The value of `key`, or None. Keys have 1 to 511 bytes."""

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """(key, value) of every key that starts with `prefix`, in byte order, from the key
        `prefix + start` on."""

    def scan_backwards(self, prefix: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """As `scan`, in descending order, from the last key before `prefix + end` on."""


class Writer(Reader, Protocol):
    """A view that sees its own changes; they commit together when its context ends well."""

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
    """The writer of a store, whose changes another store with the same rows can take over."""

    def changes(self) -> Changes:
        """Returns the present value of each row that this transaction has written.

        The caller may keep it, but must write no more.
        """

    def copy(self, changes: Changes) -> None:
        """Stores the changes of another store's transactions, for less than `put` costs.

        They are undone only with the whole transaction, and `changes` may leave them out.
        """


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """A durable, complete copy of a store, as of one applied Raft index."""

    index: int
    term: int
    length_bytes: int
    """Length of its content."""
    sha256: bytes
    """Of its data key and content, 32 bytes. So a release without encryption refuses the content
    of an encrypted store."""
    data_key: bytes = field(default=b"", repr=False)
    """The key of its values, if they are encrypted."""


class Store(Protocol):
    """Ordered bytes that survive a crash of the process, and checkpoints that survive power loss.

    A commit is not synced: the Raft log is the durable truth, and it is compacted only behind a
    checkpoint. One thread writes; any thread reads.
    """

    @property
    def used_bytes(self) -> int:
        """The size of the state."""

    def read(self) -> AbstractContextManager[Reader]:
        """A view of the last commit. Short: it holds back reuse of space."""

    def write(self) -> AbstractContextManager[Transaction]:
        """The next transaction; an exception in its context undoes it.

        Views of the same thread do not see it while it is open.
        The writer is the same object each time, until a checkpoint is installed.
        """

    def verify(self) -> None:
        """Raises a HoldfastError unless every row is intact and none is missing; any thread.

        A row that is lost stays missing from the totals. So what a read before this call did not
        find was really absent. It takes as long as a checkpoint, and may raise OSError.
        """

    def take_checkpoint(self) -> Checkpoint:
        """Copies and verifies the last commit; the copy then survives power loss.

        It replaces the checkpoint before. Safe beside the writer, one call at a time. Where a later
        one is installed meanwhile, that one stays and is returned.
        """

    def export(self, folder: Path) -> Checkpoint:
        """Copies the last commit to the file `EXPORTED` in the empty `folder`; any thread.

        The file's content is what `stage` takes. It is verified as by `verify`.
        """

    def newest_checkpoint(self) -> Checkpoint | None:
        """The one that `take_checkpoint` or `install` made last, unless it is damaged."""

    def pieces(self, index: int, offset: int = 0) -> Iterator[bytes]:
        """Content of the checkpoint at `index` from `offset` on, `PIECE_BYTES` each.

        Raises NotFound when there is no such checkpoint any more, Corrupt if it is damaged.
        """

    def received_bytes(self, checkpoint: Checkpoint) -> int:
        """How much an interrupted `stage` has kept of this checkpoint."""

    def stage(self, checkpoint: Checkpoint, pieces: Iterable[bytes], offset: int = 0) -> None:
        """Receives another member's checkpoint beside the live state; any thread.

        `pieces` begin at `offset`, which is 0 or `received_bytes`. Raises Corrupt unless it arrives
        whole and its rows are intact, and whatever `pieces` or the disk raises. What has arrived is
        kept only if `pieces` raises Unavailable.
        """

    def discard_staged(self) -> None:
        """Drops what was staged and not installed. Never beside a call of `stage`."""

    def install(self, index: int) -> None:
        """Makes the staged checkpoint the state, whole or not at all; the writer's thread.

        Its time does not grow with the state. Raises NotFound when no such checkpoint was staged.
        """

    def empty_trash(self) -> None:
        """Frees the space of what `install` and `discard_staged` have dropped; any thread."""

    def close(self) -> None:
        """Closes files; twice is fine."""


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
        """Returns to the saved state."""
        self._restore(self._state)
