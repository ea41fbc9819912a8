"""Tracks the files that have lost changes which the mount had accepted."""

from __future__ import annotations

from collections.abc import MutableMapping

from holdfast_gateways.fuse.protocol import failure
from holdfast_kvstore.runtime.lru import LruCache
from holdfast_proto import handover_pb2 as pb

_FILES_MAX = 100_000
_ANY = 0
"""The inode number that stands for the whole mount."""


class Losses:
    """The lost changes of a mount, by the kernel's inode number. Thread-safe.

    A loss outlasts the file's handles, because many programs ignore a failed `close`.
    """

    def __init__(self) -> None:
        self._incomplete: LruCache[int, int] = LruCache(_FILES_MAX)
        """The error number of each file that lacks changes, by inode."""
        self._unreported: LruCache[int, int] = LruCache(_FILES_MAX)
        self._unseen: dict[int, int] = {}
        """The losses that no program has seen, for example because the writer was killed."""

    def add(self, inode: int, number: int) -> None:
        """Records that a file has lost changes, with the error `number`. The unmount reports the
        loss unless a call on one of the file's handles has done so."""
        self._incomplete.put(inode, number)
        if len(self._unseen) < _FILES_MAX:
            self._unseen[inode] = number

    def note_seen(self, inode: int) -> None:
        """Notes that a call on a handle has returned the file's loss to a program."""
        self._unseen.pop(inode, None)

    def add_unreported(self, incomplete: set[int], number: int) -> None:
        """Records a loss. The next `fsync` on the mount reports it, and so does the next `fsync` of
        each file in `incomplete`."""
        for inode in incomplete:
            self._incomplete.put(inode, number)
        for inode in (*incomplete, _ANY):
            self._unreported.put(inode, number)

    def check_complete(self, inode: int) -> None:
        """Raises the error that made a file lose changes, if there was one."""
        if number := self._incomplete.peek(inode):
            raise failure(number)

    def report(self, inode: int = _ANY) -> None:
        """Raises an unreported loss of this file or of the mount. Each is raised only once."""
        own, other = self._unreported.pop(inode), self._unreported.pop(_ANY)
        if number := own or other:
            raise failure(number)

    def report_at_end(self) -> None:
        """Raises any loss that is still unreported, including those that only handles report."""
        self.report()
        if numbers := list(self._unseen.values()):
            raise failure(numbers[0])

    def clear(self, inode: int) -> None:
        """Forgets a file's loss, because its writer has rewritten the file or synced it since."""
        self._incomplete.pop(inode)
        self._unreported.pop(inode)
        self._unseen.pop(inode, None)

    def save(self, state: pb.MountState) -> None:
        state.unseen.update(self._unseen)
        for saved, losses in self._pairs(state):
            saved.update({inode: losses.peek(inode) or 0 for inode in losses.keys()})  # noqa: SIM118

    def restore(self, state: pb.MountState) -> None:
        self._unseen.update(state.unseen)
        for saved, losses in self._pairs(state):
            for inode, number in saved.items():
                losses.put(inode, number)

    def _pairs(
        self, state: pb.MountState
    ) -> list[tuple[MutableMapping[int, int], LruCache[int, int]]]:
        return [(state.incomplete, self._incomplete), (state.unreported, self._unreported)]
