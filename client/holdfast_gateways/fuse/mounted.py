"""The state that all operations of one mount share."""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass

import structlog

from holdfast import CachedPosix, FileStat, Volume
from holdfast.errors import HoldfastError
from holdfast_gateways.fuse.change_feed import ChangeFeed
from holdfast_gateways.fuse.headroom import Headroom
from holdfast_gateways.fuse.kernel_cache import KernelCache
from holdfast_gateways.fuse.losses import Losses
from holdfast_gateways.fuse.protocol import number_of
from holdfast_gateways.fuse.read_cache import ReadCache
from holdfast_gateways.fuse.resolver import Resolver
from holdfast_gateways.fuse.retries import Retries
from holdfast_gateways.fuse.tree import Tree

_LOG = structlog.get_logger("mount")
_DEFERRED_SHARE = 0.5
"""Of the free space. The rest is a margin for what others write meanwhile."""
_LOGGED_PATHS_MAX = 100


@dataclass(frozen=True, slots=True)
class IdMap:
    """Exchanges the stored id 0, which objects have, with that of the user who mounts.

    Every user therefore owns what was put as an object, or written through anyone's own mount.
    """

    own: int

    def __call__(self, number: int) -> int:
        """Translates in either direction."""
        return {0: self.own, self.own: 0}.get(number, number)


class MountedVolume:
    """A directory of a volume, and what is cached of it. It is the `CacheUser` of `posix`.

    `position` is one in the change log from before `root` was read.
    """

    def __init__(self, volume: Volume, root: FileStat, position: int, *, write_back: bool) -> None:
        self.volume = volume
        self.write_back = write_back
        self.posix = CachedPosix(volume.posix, root.path, self, write_back=write_back)
        self.users, self.groups = IdMap(os.geteuid()), IdMap(os.getegid())
        self.tree = Tree(root)
        self.kernel = KernelCache()
        self.blocks = ReadCache()
        self.feed = ChangeFeed(volume, self.posix, position, self.tree, self.kernel)
        self.retries = Retries()
        self.resolver = Resolver(self.posix, self.tree, self.feed, self.kernel, self.retries)
        self.headroom = Headroom(volume, self._uncommitted)
        self.losses = Losses()
        self._leases = 0
        # The parts that serve requests set these.
        self.buffered_bytes: Callable[[], int] = lambda: 0
        self.on_lease_end: Callable[[], None] = lambda: None
        self.on_loss: Callable[[int, int], None] = lambda inode, number: None

    def _uncommitted(self) -> tuple[int, int]:
        buffered_bytes = self.buffered_bytes()  # First, because they move on into the journal.
        deferred_bytes, files = self.posix.deferred_usage()
        return buffered_bytes + deferred_bytes, files

    def lease_number(self) -> int:
        """Returns a number that differs for each lease, or 0 if the mount has none now."""
        number = self._leases
        return number if self.posix.lease_left_s() else 0

    def lease_begins(self) -> None:
        """See `CacheUser`."""
        self._leases += 1
        self.feed.catch_up()
        self.headroom.forget()

    def lease_ends(self) -> None:
        """See `CacheUser`."""
        self.on_lease_end()
        self.kernel.expire_absent_names()
        self.headroom.forget()

    def may_defer(self, nbytes: int) -> bool:
        """See `CacheUser`."""
        return self.headroom.claim(nbytes, 1, _DEFERRED_SHARE)

    def changes_lost(self, paths: list[str], incomplete: set[int], error: HoldfastError) -> None:
        """See `CacheUser`."""
        shown = list(dict.fromkeys(paths))[:_LOGGED_PATHS_MAX]
        _LOG.error("changes to files are lost", changes=len(paths), paths=shown, error=str(error))
        self.losses.add_unreported(incomplete, number_of(error))
        for inode in incomplete:
            self.on_loss(inode, number_of(error))
        self.feed.doubt_everything()
