"""Finds how much more memory a process can use, given the free memory and its cgroups' limits."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

MEMINFO = Path("/proc/meminfo")
CONTROL_GROUPS = Path("/sys/fs/cgroup")
OWN_CONTROL_GROUPS = Path("/proc/self/cgroup")


def room_for_memory() -> int | None:
    """Returns the bytes that this process can still allocate without swap, or None if unknown."""
    free_bytes = meminfo().get("MemAvailable")
    known = [] if free_bytes is None else [free_bytes]
    return min([*known, *group_rooms(CONTROL_GROUPS, OWN_CONTROL_GROUPS)], default=None)


def meminfo(file: Path = MEMINFO) -> dict[str, int]:
    """Returns the values of /proc/meminfo in bytes, or an empty dict if it cannot be read."""
    found = {}
    with contextlib.suppress(OSError):
        for line in file.read_text().splitlines():
            name, _, rest = line.partition(":")
            count, *unit = rest.split()
            found[name] = int(count) * (1024 if unit == ["kB"] else 1)
    return found


def group_rooms(mounted: Path, own: Path) -> Iterator[int]:
    """Yields the bytes that remain below the limit of each cgroup (v1 or v2) of this process.

    The page cache counts as free, because the kernel reclaims it first.
    """
    for folder, version in group_folders("memory", mounted, own):
        limit, usage, prefix = (
            ("memory.max", "memory.current", "")
            if version == 2
            else ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_")
        )
        with contextlib.suppress(OSError, ValueError):  # No such cgroup, or no limit ("max").
            limit_bytes = int((folder / limit).read_text())
            cached = (f"{prefix}active_file", f"{prefix}inactive_file")
            pairs = map(str.split, (folder / "memory.stat").read_text().splitlines())
            cached_bytes = sum(int(count) for key, count in pairs if key in cached)
            yield limit_bytes - int((folder / usage).read_text()) + cached_bytes


def group_folders(controller: str, mounted: Path, own: Path) -> Iterator[tuple[Path, int]]:
    """Yields the folder and the version of this process's control groups and of their parents."""
    try:
        lines = own.read_text().splitlines()
    except OSError:
        return
    for line in lines:
        _, controllers, name = line.split(":", 2)
        if controllers and controller not in controllers.split(","):
            continue
        top, version = (mounted / controller, 1) if controllers else (mounted, 2)
        # In a container, `name` can be the host's path, so only `top` may exist.
        group = top / name.strip("/")
        for folder in (group, *group.parents):
            yield folder, version
            if folder == top:
                break
