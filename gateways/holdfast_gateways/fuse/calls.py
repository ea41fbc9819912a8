"""Makes calls to the cluster on behalf of the kernel's inodes."""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from threading import Condition
from time import monotonic
from typing import TypeVar

from holdfast import EntryRef, FileRef, Posix
from holdfast.errors import NotFound, PermissionDenied
from holdfast_gateways.fuse.protocol import failure, is_stale
from holdfast_gateways.fuse.resets import Resets
from holdfast_gateways.fuse.tree import Name, Node, Tree

T = TypeVar("T")
_ATTEMPTS_MAX = 16
_SETTLE_S = 600.0
"""The longest wait for running removals. It exceeds the deadline of any call to the cluster."""


class Calls:
    """Calls the cluster on behalf of inodes. Thread-safe.

    The cluster itself finds entries that other clients have moved. So if it refuses a reference as
    stale, the call is retried only if the mount now has a different reference to a target.
    """

    def __init__(self, posix: Posix, tree: Tree, resets: Resets) -> None:
        self._posix = posix
        self._tree = tree
        self._resets = resets
        self._settled = Condition()
        self._removals: set[object] = set()

    def on(self, call: Callable[..., T], *targets: Node | Name) -> T:
        """Calls `call` with an `EntryRef` for each target. Raises ESTALE if one of them is gone."""
        refused: list[list[EntryRef]] = []
        while len(refused) < _ATTEMPTS_MAX:
            refs = [self._tree.ref(target) for target in targets]
            if refs in refused:
                break
            try:
                return call(*refs)
            except NotFound as error:
                if not is_stale(error):
                    raise
                reset = int(error.details.get("reset", 0))
            refused.append(refs)
            self._learn(targets, reset)
        raise failure(errno.ESTALE)

    def on_open(self, call: Callable[[EntryRef], T], node: Node) -> T:
        """Like `on`, but addresses the file by its inode number if its known names are gone. An
        open file may still have hard links that this mount has not seen."""
        with suppress(OSError):
            return self.on(call, node)
        try:
            return call(self._tree.ref(node)._replace(directories=(), by_number=True))
        except (NotFound, PermissionDenied):
            raise failure(errno.ESTALE) from None

    @contextmanager
    def removing(self) -> Iterator[None]:
        """Wraps a call that removes a name, and the update of the tree that follows it.

        A concurrent call may find the name gone before the tree is updated. That call then waits
        for the update, instead of reporting that its file is gone.
        """
        self._removals.add(token := object())
        try:
            yield
        finally:
            with self._settled:
                self._removals.remove(token)
                self._settled.notify_all()

    def _learn(self, targets: tuple[Node | Name, ...], reset: int) -> None:
        if reset:
            self._resets.catch_up(reset)
            return
        with self._settled:
            running = self._removals.copy()
            self._settled.wait_for(lambda: running.isdisjoint(self._removals), _SETTLE_S)
        tree, since_s = self._tree, monotonic()
        if tree.prefix:  # Another directory may now have the mounted path. It becomes the root.
            with suppress(NotFound):
                tree.replace_root(self._posix.stat(FileRef(tree.prefix)), since_s)
        for target in targets:
            if isinstance(target, Node):
                tree.try_other_name(target)
