"""Makes calls by path on behalf of inodes, and deals with paths that have become stale."""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from threading import Condition
from time import monotonic
from typing import TypeVar

from holdfast import FileRef, FileStat, PinnedFile, Posix
from holdfast.errors import NotFound, PermissionDenied
from holdfast_gateways.fuse.change_feed import ChangeFeed
from holdfast_gateways.fuse.kernel_cache import KernelCache
from holdfast_gateways.fuse.protocol import failure, number_of
from holdfast_gateways.fuse.retries import RETRY_S, Retries
from holdfast_gateways.fuse.tree import Node, Tree
from holdfast_native import FuseRequest

T = TypeVar("T")
_ATTEMPTS_MAX = 16
_SETTLE_S = 600.0
"""Longer than any call to the cluster."""


class Resolver:
    """Thread-safe."""

    def __init__(
        self, posix: Posix, tree: Tree, feed: ChangeFeed, kernel: KernelCache, retries: Retries
    ) -> None:
        self._retries = retries
        self._posix = posix
        self._tree = tree
        self._feed = feed
        self._kernel = kernel
        self._settled = Condition()
        self._removals: set[object] = set()

    def call(
        self, node: Node, call: Callable[[FileRef], T], walker: FuseRequest | None = None
    ) -> T:
        """Calls `call` with the node's path and inode. Raises ESTALE if the node has no path.

        `walker` is the request, if it reached the node by a path that the kernel can walk again.
        """
        return self.call_with([node], call, walker)

    def call_with(
        self, nodes: Sequence[Node], call: Callable[..., T], walker: FuseRequest | None
    ) -> T:
        """As `call`, with the path of each of several nodes."""
        refused: list[str] = []
        for _ in range(_ATTEMPTS_MAX):
            paths = [self._path(node, walker) for node in nodes]
            try:
                return call(*map(FileRef, paths, (node.entry.inode for node in nodes)))
            except NotFound as error:
                if not is_stale(error):
                    raise
            self._wait_for_removals()
            self._feed.catch_up()
            if paths == refused:
                for node, path in zip(nodes, paths, strict=True):
                    self._give_up(node, path, is_certain=len(nodes) == 1)
            refused = paths
        raise failure(errno.ESTALE)

    def call_on_open(self, node: Node, call: Callable[[FileRef], T]) -> T:
        """As `call`, for an open file, which may only have names left that the mount never saw."""
        try:
            return self.call(node, call)
        except OSError:
            if node.is_deleted:
                raise
        try:
            return call(FileRef(node.entry.path, node.entry.inode, by_number=True))
        except (NotFound, PermissionDenied):
            raise failure(errno.ESTALE) from None

    @contextmanager
    def removing(self) -> Iterator[None]:
        """Covers a call that removes a name, and the update of the tree that follows it.

        In between, other calls find the path stale, and must not conclude that the file is lost.
        """
        token = object()
        with self._settled:
            self._removals.add(token)
        try:
            yield
        finally:
            with self._settled:
                self._removals.remove(token)
                self._settled.notify_all()

    def check_walk(self, node: Node, walker: FuseRequest | None) -> None:
        """Raises ESTALE, once, if the request may have come by a name that was just renamed."""
        if walker is None or monotonic() - self._tree.moved_at_s > RETRY_S:
            return
        self._check_walked_after(self._tree.moved_since_s(node), walker)

    def open(self, node: Node, walker: FuseRequest) -> PinnedFile[FileStat]:
        """Opens a file. Raises ESTALE, once, if the request may have come by a name that it lost.

        The kernel does not say which hard link it has walked, and the cluster may confirm another.
        """

        def open_checked(file: FileRef) -> PinnedFile[FileStat]:
            self._check_walked_after(node.name_doubted_at_s, walker)
            return self._posix.open(file)

        if node.is_linked:
            self._feed.catch_up()
        return self.call(node, open_checked, walker)

    def _check_walked_after(self, changed_at_s: float, walker: FuseRequest) -> None:
        retry = self._retries.find(walker)
        if changed_at_s > (retry.sent_back_at_s if retry else monotonic() - RETRY_S):
            raise failure(errno.ESTALE)

    def _path(self, node: Node, walker: FuseRequest | None) -> str:
        self.check_walk(node, walker)
        if (path := self._tree.path(node)) is not None:
            return path
        retry = self._retries.find(walker) if walker else None
        # A directory that was there earlier in the same system call has been deleted since.
        raise failure(errno.ENOENT if retry and node.number in retry.directories else errno.ESTALE)

    def _wait_for_removals(self) -> None:
        with self._settled:
            running = set(self._removals)
            self._settled.wait_for(lambda: running.isdisjoint(self._removals), _SETTLE_S)

    def _give_up(self, node: Node, path: str, *, is_certain: bool) -> None:
        """Drops a path that was refused although the change log has no other."""
        tree = self._tree
        if node is tree.root:
            # The mount is of a path, whichever directory has it.
            since = tree.tick()
            tree.record(node, self._posix.stat(FileRef(path)), since)
            return
        if not is_certain:
            try:
                self._posix.stat(FileRef(path, node.entry.inode))
                return
            except NotFound:
                pass
        with tree.lock:
            if tree.path(node) == path:
                self._kernel.expire(node.names[0])
                tree.detach(node.names[0])
                node.name_doubted_at_s = monotonic()


def is_stale(error: BaseException) -> bool:
    """Returns whether an error says that an inode is not where it was expected."""
    return number_of(error) == errno.ESTALE
