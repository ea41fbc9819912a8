"""Divides a mount's memory between its caches, and keeps the number of inodes within its share."""

from __future__ import annotations

import errno
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice

from holdfast_gateways.fuse.tree import Node, Tree
from holdfast_kvstore.objects.limits import MOUNT_MEMORY_BYTES
from holdfast_native import FuseSession

_PROCESS_BYTES = 128 << 20
"""The memory that is set aside for the interpreter, its threads and the data in transit."""
_NODE_BYTES, _LISTED_NAME_BYTES = 1300, 200
_PRUNED_AT_ONCE = 4096


@dataclass(frozen=True, slots=True)
class Budget:
    """A mount's memory, in equal shares for read-ahead, writes, `CachedPosix` and inodes."""

    total_bytes: int = MOUNT_MEMORY_BYTES

    @property
    def share_bytes(self) -> int:
        return (self.total_bytes - _PROCESS_BYTES) // 4

    @property
    def names_max(self) -> int:
        """How many inodes the kernel may know, and how many offsets of listings are kept."""
        return self.share_bytes // (_NODE_BYTES + _LISTED_NAME_BYTES)


def evict_inodes(tree: Tree, session: FuseSession, count_max: int) -> None:
    """Asks the kernel to forget the oldest inodes above `count_max`, unless they are in use."""
    with tree.lock:
        oldest = list(islice(tree.nodes.values(), max(0, len(tree.nodes) - count_max)))
        # Move them to the end, so that the next call tries others if these are in use.
        for node in oldest:
            tree.nodes.move_to_end(node.number)
    oldest.reverse()  # Children go first: a cached name keeps its directory in use.
    for start in range(0, len(oldest), _PRUNED_AT_ONCE):
        nodes = oldest[start : start + _PRUNED_AT_ONCE]
        try:
            session.prune([node.number for node in nodes])
        except OSError as error:
            if error.errno == errno.EINVAL:
                _drop_names(session, nodes)


def _drop_names(session: FuseSession, nodes: list[Node]) -> None:
    """Drops the names of closed files, on kernels that cannot prune. Directories must stay."""
    for node in nodes:
        for directory, text in [] if node.entry.is_dir or node.handles else list(node.names):
            with suppress(OSError):
                session.invalidate_entry(directory.number, text.encode())
