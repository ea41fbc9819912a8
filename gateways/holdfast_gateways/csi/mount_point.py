"""The directory at which the kubelet expects a volume.

An empty read-only file system, the guard, lies beneath each mount. Without it, a container that
starts after its mount has ended would write to the node's own disk, and lose that data.
"""

from __future__ import annotations

import ctypes
import errno
import os
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

from holdfast.errors import FailedPrecondition
from holdfast_kvstore.runtime.mount_table import OWN_TABLE, parse_mounts

GUARD = b"holdfast-guard"
_MS_RDONLY, _MS_REMOUNT, _MS_BIND = 1, 32, 4096
_MNT_DETACH, _UMOUNT_NOFOLLOW = 2, 8
_LIBC = ctypes.CDLL(None, use_errno=True)

MountTable = defaultdict[bytes, list[bytes]]
"""The sources of the mounts at each path."""


def mount_table() -> MountTable:
    """Reads the kernel's mount table. Unlike `stat`, this cannot hang on a stuck mount."""
    table: MountTable = defaultdict(list)
    for mount in parse_mounts(OWN_TABLE.read_bytes()):
        table[mount.point].append(mount.source)
    return table


def detach(path: bytes) -> None:
    """Removes the topmost mount at a path, even if it is in use. It follows no link."""
    if _LIBC.umount2(path, _MNT_DETACH | _UMOUNT_NOFOLLOW):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), os.fsdecode(path))


class MountPoint:
    """The directory at which one volume is mounted for a pod. It need not exist yet."""

    def __init__(self, path: str) -> None:
        self.path = Path(path).parent.resolve() / Path(path).name

    def has_volume(self, table: MountTable) -> bool:
        """Returns whether a volume is mounted here, whether or not its process still runs."""
        return any(source.startswith(b"holdfast://") for source in table[bytes(self.path)])

    def has_guard(self, table: MountTable) -> bool:
        """Returns whether the guard is mounted here. It is gone after a reboot."""
        return GUARD in table[bytes(self.path)]

    def create(self) -> bool:
        """Creates the directory and its guard. Returns False if both were there already."""
        if self._is_guarded():
            return False
        self.path.mkdir(exist_ok=True)
        # Make the file system read-only but leave the mount writable, so that a container's copy
        # has the flag "ro" only if the pod has asked for it.
        for flags in map(ctypes.c_ulong, (0, _MS_REMOUNT | _MS_RDONLY, _MS_REMOUNT | _MS_BIND)):
            self._check(_LIBC.mount(GUARD, bytes(self.path), b"tmpfs", flags, b"size=4k,mode=0"))
        return True

    def unmount_volume(self) -> None:
        """Unmounts a working mount. Raises FailedPrecondition if it is in use."""
        self._check(_LIBC.umount2(bytes(self.path), 0))

    def detach_volume(self) -> bool:
        """Removes the mount of a process that has ended. Returns whether there was one."""
        if found := self.has_volume(mount_table()):
            detach(bytes(self.path))
        return found

    def remove(self) -> None:
        """Removes the guard and the directory. It never deletes a file."""
        if self._is_guarded():
            detach(bytes(self.path))
        with suppress(FileNotFoundError):
            self.path.rmdir()

    def _is_guarded(self) -> bool:
        sources = mount_table()[bytes(self.path)]
        if set(sources) - {GUARD} or self.path.is_symlink():
            raise FailedPrecondition(f"{self.path} is a link, or has another program's mount")
        return bool(sources)

    def _check(self, result: int) -> None:
        if result and ctypes.get_errno() == errno.EBUSY:
            raise FailedPrecondition(f"{self.path} is in use: end the programs that have it open")
        if result:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(self.path))
