"""Recognizes two paths to the same file, such as through a mount, the S3 gateway or a link."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import replace
from functools import cache
from itertools import islice
from typing import NamedTuple

from holdfast import Volume
from holdfast.errors import InvalidArgument, NotFound, PermissionDenied
from holdfast_cli.files.locations import Location
from holdfast_cli.files.store import SCHEME
from holdfast_kvstore.runtime.mount_table import OWN_TABLE, parse_mounts

_LINKS_MAX = 40
_COMPARED_ENTRIES = 16


class _Mount(NamedTuple):
    point: str
    """The mount point, ending with "/"."""
    volume: str
    """The volume's name, or empty if another file system is mounted."""
    path: str
    """The directory of the volume that is mounted."""


class Aliases:
    """Determines whether locations refer to the same files, for the duration of one command."""

    def __init__(self) -> None:
        self._mounts = _mount_table()
        self._shows = cache(_shows)

    def is_same(self, first: Location, second: Location) -> bool:
        """Returns whether both name one directory entry. A final link is not followed."""
        volume = first.volume or second.volume
        return self._canonical(first, volume) == self._canonical(second, volume)

    def path_within(self, directory: Location, other: Location) -> str | None:
        """Returns the path of `other` relative to `directory`, or None if it lies outside."""
        volume = directory.volume or other.volume
        outer, inner = (
            self._canonical(replace(it, path=it.prefix), volume) for it in (directory, other)
        )
        return inner[len(outer) :] if inner.startswith(outer) else None

    def overlap(self, first: Location, second: Location) -> bool:
        """Returns whether two trees overlap, directly or through volumes mounted in them."""
        return any(
            self.path_within(a, b) is not None or self.path_within(b, a) is not None
            for a in self.parts_of(first)
            for b in self.parts_of(second)
        )

    def parts_of(self, tree: Location) -> list[Location]:
        """Returns `tree` itself, and the mount point of each volume that is mounted below it."""
        if not tree.is_local:
            return [tree]
        top = os.path.join(os.path.realpath(tree.path), "")  # noqa: PTH118 - keeps the final "/"
        below = (it.point for it in self._mounts if it.volume and it.point.startswith(top))
        return [tree, *(replace(tree, path=point) for point in below)]

    def _canonical(self, location: Location, volume: Volume | None) -> str:
        """Returns a name by which locations can be compared. A location in `volume` gets its
        holdfast:// URL, even if it is reached through a mount or the S3 gateway."""
        if location.bucket and volume and location.bucket.volume_id == volume.global_id:
            return str(Location(volume, location.path))
        if not location.is_local:
            return str(location)
        directory = os.path.realpath(location.path.removesuffix(location.name))
        path = f"{directory.rstrip('/')}/{location.name}"
        mount = next((it for it in self._mounts if path.startswith(it.point)), None)
        if mount and volume and mount.volume == volume.name and self._shows(mount, volume):
            return str(Location(volume, mount.path + path[len(mount.point) :]))
        return path


def resolved(link: Location) -> Location:
    """Resolves the symbolic links in a path as the kernel would in a mount of the whole volume."""
    if link.bucket is not None:
        return link
    if link.volume is None:
        return replace(link, path=os.path.realpath(link.path))
    done: list[str] = []
    pending, links = link.path.split("/"), 0
    while pending and links <= _LINKS_MAX:
        name, target = pending.pop(0), ""
        if name == "..":
            del done[-1:]
        elif name not in ("", "."):
            with suppress(NotFound, PermissionDenied, InvalidArgument):
                target = link.volume.stat("/".join([*done, name])).target
            if target.startswith("/"):
                return resolved(Location(None, "/".join([target, *pending])))
            if target:
                pending, links = target.split("/") + pending, links + 1
            else:
                done.append(name)
    return replace(link, path="/".join(done))


def _mount_table() -> list[_Mount]:
    """Returns the mounts, ordered so that the first match for a path is the one that serves it."""
    mounts: list[_Mount] = []
    with suppress(FileNotFoundError):
        for mount in parse_mounts(OWN_TABLE.read_bytes()):
            root, point, source = map(os.fsdecode, (mount.root, mount.point, mount.source))
            url = source.removeprefix(SCHEME) if source.startswith(SCHEME) else ""
            # For a bind mount, `root` is the subdirectory of the original mount that it shows.
            volume, _, path = f"{url}{root.rstrip('/')}/".partition("/")
            mounts.insert(0, _Mount(f"{point.rstrip('/')}/", volume, path))
    return sorted(mounts, key=lambda mount: -len(mount.point))


def _shows(mount: _Mount, volume: Volume) -> bool:
    """Returns whether the mount shows `volume`, and not another volume with the same name. Returns
    True if that cannot be determined."""
    try:
        with os.scandir(mount.point) as entries:
            inodes = {it.name: it.inode() for it in islice(entries, _COMPARED_ENTRIES)}
        for name, inode in inodes.items():
            with suppress(NotFound):
                if volume.stat(mount.path + name).inode == inode:
                    return True
    except (OSError, PermissionDenied):
        return True
    return not inodes
