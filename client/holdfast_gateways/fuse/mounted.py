"""The state that all operations of one mount share."""

from __future__ import annotations

import os
from dataclasses import dataclass

from holdfast import FileStat, Volume
from holdfast_gateways.fuse.change_feed import ChangeFeed
from holdfast_gateways.fuse.kernel_cache import KernelCache
from holdfast_gateways.fuse.read_cache import ReadCache
from holdfast_gateways.fuse.resolver import Resolver
from holdfast_gateways.fuse.retries import Retries
from holdfast_gateways.fuse.tree import Tree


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
    """A directory of a volume, and what is cached of it.

    `position` is one in the change log from before `root` was read.
    """

    def __init__(self, volume: Volume, root: FileStat, position: int) -> None:
        self.volume = volume
        self.posix = volume.posix
        self.users, self.groups = IdMap(os.geteuid()), IdMap(os.getegid())
        self.tree = Tree(root)
        self.kernel = KernelCache()
        self.blocks = ReadCache()
        self.feed = ChangeFeed(volume, position, self.tree, self.kernel)
        self.retries = Retries()
        self.resolver = Resolver(volume, self.tree, self.feed, self.kernel, self.retries)
