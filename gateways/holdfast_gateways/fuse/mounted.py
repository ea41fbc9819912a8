"""The state that all operations of one mount share."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from time import monotonic

import structlog

from holdfast import CachedPosix, FileStat, Volume
from holdfast.errors import HoldfastError
from holdfast_gateways.fuse.calls import Calls
from holdfast_gateways.fuse.headroom import Headroom
from holdfast_gateways.fuse.kernel_cache import LASTING_S, KernelCache
from holdfast_gateways.fuse.key_check import KeyCheck
from holdfast_gateways.fuse.losses import Losses
from holdfast_gateways.fuse.memory import Budget
from holdfast_gateways.fuse.ownership import Ownership
from holdfast_gateways.fuse.pins import Pins
from holdfast_gateways.fuse.protocol import number_of
from holdfast_gateways.fuse.read_cache import ReadCache
from holdfast_gateways.fuse.resets import Resets
from holdfast_gateways.fuse.tree import Node, Tree

_LOG = structlog.get_logger("mount")
AGE_S_MAX = 0.5
"""Without a subtree lease, the mount answers from cached attributes up to this age."""
_DEFERRED_SHARE = 0.5
"""The share of free space that deferred changes may use. The rest is for other clients' writes."""
_LOGGED_PATHS_MAX = 100


class MountedVolume:
    """The mounted directory of a volume, with its caches. It is the `CacheUser` of `posix`.

    `position` is a position in the change log from before `root` was read. `name_cache_s` is how
    long the kernel caches a name without a subtree lease.
    """

    def __init__(
        self,
        volume: Volume,
        root: FileStat,
        position: int,
        *,
        write_back: bool,
        ownership: Ownership,
        budget: Budget | None = None,
        name_cache_s: float = 0.0,
    ) -> None:
        self.volume = volume
        self.write_back = write_back
        self.budget = budget = budget or Budget()
        self.name_cache_s = name_cache_s
        self.posix = CachedPosix(
            volume.posix, root.path, self, write_back=write_back, memory_bytes=budget.share_bytes
        )
        self.ownership = ownership
        self.key = KeyCheck(volume, position)
        self.tree = Tree(root, position)
        self.kernel = KernelCache(self.tree, self.posix)
        self.blocks = ReadCache(budget.share_bytes)
        self.pins = Pins()
        self.resets = Resets(volume, self.posix, self.tree)
        self.calls = Calls(self.posix, self.tree, self.resets)
        self.headroom = Headroom(volume, self._uncommitted, self.posix.is_unlimited)
        self.losses = Losses()
        # `Files` and `Listings` replace these callbacks.
        self.buffered_bytes: Callable[[], int] = lambda: 0
        self.on_lease_end: Callable[[], None] = lambda: None
        self.on_loss: Callable[[int, int], None] = lambda inode, number: None

    def _uncommitted(self) -> tuple[int, int]:
        # Count the buffered bytes first. A commit turns them into deferred bytes, so the other
        # order could miss them.
        buffered_bytes = self.buffered_bytes()
        deferred_bytes, files = self.posix.deferred_usage()
        return buffered_bytes + deferred_bytes, files

    def is_exact(self, node: Node) -> bool:
        """Returns whether a subtree lease guarantees that a node's attributes are current.

        A hard link may be changed through a name outside the mount, which recalls no lease.
        """
        entry = node.entry
        is_linked = entry.links > 1 and bool(self.tree.prefix) and not entry.is_dir
        return node.read_at_s > self.kernel.trusted_since_s() and not is_linked

    def age_s(self, node: Node) -> float:
        """Returns the age of a node's cached attributes, or infinity if they were invalidated."""
        return monotonic() - node.read_at_s if node.read_at_s > self.tree.doubted_at_s else inf

    def is_recent(self, node: Node) -> bool:
        """Returns whether a node's cached attributes are fresh enough for a reply."""
        return self.is_exact(node) or self.age_s(node) < AGE_S_MAX or node.is_deleted

    def is_current(self, directory: Node, since_s: float) -> bool:
        """Returns whether a directory's entries are known not to have changed since a time."""
        trusted_since_s = -inf if self.volume.is_snapshot else self.kernel.trusted_since_s()
        return since_s > max(directory.edited_at_s, trusted_since_s)

    def name_s(self, directory: Node, since_s: float) -> float:
        """Returns how long the kernel may cache names from a read that began at `since_s`."""
        if self.volume.is_snapshot:
            return LASTING_S
        if since_s <= directory.edited_at_s:
            return 0.0
        return LASTING_S if self.kernel.grant(directory, since_s) else self.name_cache_s

    def doubt_attributes(self, nodes: Iterable[Node]) -> None:
        """Invalidates the cached attributes of the given nodes, unless a lease covers them."""
        for node in nodes:
            if not self.is_exact(node):
                if node.read_at_s > -inf:
                    node.asked_at_s = max(node.asked_at_s, monotonic())
                node.read_at_s = -inf
                self.kernel.drop_attributes(node)

    def doubt_everything(self) -> None:
        """Makes the kernel ask again for all names and attributes."""
        self.tree.doubted_at_s = monotonic()
        self.kernel.expire_walkable(is_waiting=False)

    def lease_begins(self) -> None:
        self.headroom.forget()

    def lease_ends(self) -> None:
        self.on_lease_end()
        self.kernel.expire_walkable(is_waiting=True)
        self.headroom.forget()

    def may_defer(self, nbytes: int) -> bool:
        return self.headroom.claim(nbytes, 1, _DEFERRED_SHARE)

    def changes_lost(self, paths: list[str], incomplete: set[int], error: HoldfastError) -> None:
        shown = list(dict.fromkeys(paths))[:_LOGGED_PATHS_MAX]
        _LOG.error("changes to files are lost", changes=len(paths), paths=shown, error=str(error))
        self.losses.add_unreported(set(map(self.tree.number_of, incomplete)), number_of(error))
        for inode in incomplete:
            self.on_loss(inode, number_of(error))
        self.doubt_everything()
