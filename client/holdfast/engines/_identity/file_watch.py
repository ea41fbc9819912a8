"""Detects that a checkpoint's files changed, so that a digest names what an engine loaded."""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Iterator
from pathlib import Path

from holdfast.engines._identity.weights import WEIGHT_SUFFIXES
from holdfast.errors import ConfigInvalid

_SUFFIXES = (*WEIGHT_SUFFIXES, ".json")
_LINKS_MAX = 40
"""The most symbolic links that one path may traverse, as in Linux."""
_START_NS = 50_000_000
"""A margin for the rounding of the process start time. No engine reads weights within it."""

Stamp = tuple[tuple[str, int, int, int], ...]
"""Path, inode, size and change time of every file and symbolic link of a checkpoint."""


class FileWatch:
    """Compares a checkpoint's files with their state when this object was made."""

    def __init__(self, place: Path, since_ns: int | None = None) -> None:
        """`place` is a folder or a file. `since_ns` is a wall-clock time before the engine opened
        the files. Their change times reveal any change between then and now."""
        self._place = place
        self._since_ns = since_ns
        self._stamp = stamp_of(place)

    def changed(self) -> bool:
        """Whether the files may differ from those that the engine loaded."""
        if self._since_ns is not None and changed_since(self._place, self._since_ns):
            return True
        return stamp_of(self._place) != self._stamp

    def check(self) -> None:
        """Raises ConfigInvalid if the files may differ from those that the engine loaded."""
        if self.changed():
            raise ConfigInvalid(
                f"{self._place} changed after the engine started, so its files may not be the "
                "weights that were loaded: restart the engine, or set weights_id"
            )


def stamp_of(place: Path) -> Stamp | None:
    """Returns a value that differs after every change of the checkpoint; None if it is missing."""
    try:
        return tuple(
            (str(path), found.st_ino, found.st_size, found.st_ctime_ns)
            for path, found in _entries(place)
            if not stat.S_ISDIR(found.st_mode)
        )
    except OSError:
        return None


def changed_since(place: Path, since_ns: int) -> bool:
    """Whether a file, the folder, or the path to them changed at or after `since_ns`."""
    try:
        entries = _entries(place)
        return place.stat().st_ctime_ns >= since_ns or any(
            found.st_ctime_ns >= since_ns
            and (not stat.S_ISDIR(found.st_mode) or _was_renamed(path, found, since_ns))
            for path, found in entries
        )
    except OSError:
        return True


def process_start_ns() -> int:
    """Returns the wall-clock time at which this process started."""
    ticks = int(Path("/proc/self/stat").read_text().rpartition(")")[2].split()[19])
    booted_ns = time.time_ns() - time.clock_gettime_ns(time.CLOCK_BOOTTIME)
    return booted_ns + ticks * 1_000_000_000 // os.sysconf("SC_CLK_TCK") + _START_NS


def _was_renamed(folder: Path, found: os.stat_result, since_ns: int) -> bool:
    """Returns whether `folder` was renamed after `since_ns`. A rename sets the ctime of the folder
    and of its parent. A new entry in the folder instead sets the folder's ctime and mtime."""
    return found.st_ctime_ns != found.st_mtime_ns and folder.parent.stat().st_ctime_ns >= since_ns


def _entries(place: Path) -> list[tuple[Path, os.stat_result]]:
    """Returns every folder, link and file that opening the checkpoint passes through."""
    entries = list(_walk(Path.cwd().root, place.absolute().parts[1:]))
    if place.is_dir():
        folder = str(place.resolve())
        for file in sorted(place.iterdir()):
            if file.suffix in _SUFFIXES and file.exists():
                entries += _walk(folder, (file.name,))
    return entries


def _walk(start: str, names: tuple[str, ...]) -> Iterator[tuple[Path, os.stat_result]]:
    current, left, links = Path(start), list(reversed(names)), 0
    while left:
        name = left.pop()
        path = current.parent if name == ".." else current / name
        found = path.lstat()
        yield path, found
        if not stat.S_ISLNK(found.st_mode):
            current = path
            continue
        links += 1
        if links > _LINKS_MAX:
            raise OSError(f"too many symbolic links at {path}")
        left += reversed(path.readlink().parts)
