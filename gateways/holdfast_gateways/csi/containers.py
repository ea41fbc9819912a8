"""Replaces the copies of a dead mount that the kubelet and containers have.

Each container has its own mount namespace, so it does not see a new mount on the node. The kubelet
also bind-mounts each `subPath` separately, and starts no container while that bind mount is dead.
"""

from __future__ import annotations

import fcntl
import math
import os
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import structlog

from holdfast_gateways.csi import linux
from holdfast_gateways.csi.linux import opened
from holdfast_gateways.csi.mount_point import GUARD, MountPoint, detach
from holdfast_kvstore.runtime.mount_table import Mount, parse_mounts

_LOG = structlog.get_logger("csi")
_SELF = Path("/proc/self")
_NS_GET_USERNS = 0xB701
_SCAN_INTERVAL_S = 1.0


class _Mount(Mount):
    """An entry of a mount table, with properties that recognize the driver's volumes."""

    @property
    def is_volume(self) -> bool:
        """Whether this is a Holdfast volume that root has mounted. The source name alone proves
        nothing, because any user can choose it."""
        return self.source.startswith(b"holdfast://") and b"user_id=0" in self.settings.split(b",")

    @property
    def label(self) -> str:
        return os.fsdecode(self.source.partition(b"#")[2]) if self.is_volume else ""


class ScanSchedule:
    """Schedules a scan of mounts every second, and continuously while a container starts."""

    def __init__(self) -> None:
        self._at_s = -math.inf
        self._older: dict[str, str] = {}
        self._newer: dict[str, str] = {}
        """The mount namespace of each process, at the last two regular scans."""

    def is_due(self) -> bool:
        """Returns whether a scan is due. The check is cheap, so it can be called often."""
        processes = {name for name in os.listdir("/proc") if name.isdigit()}  # noqa: PTH208
        if time.monotonic() > self._at_s + _SCAN_INTERVAL_S:
            self._at_s = time.monotonic()
            self._older, self._newer = self._newer, {it: _namespace_of(it) for it in processes}
            return True
        found = set(map(_namespace_of, processes - self._older.keys()))
        return bool(found.difference(self._older.values(), [""]))


def _namespace_of(process: str) -> str:
    try:
        return str(Path("/proc", process, "ns/mnt").readlink())
    except OSError:
        return ""


def renewable_namespaces() -> dict[str, set[int]]:
    """Maps each mount's label to the mount namespaces in which its copy can be replaced safely.

    A copy is safe to replace if no other mount is nested in it. The kernel detaches nested mounts
    when the outer mount dies. After a replacement, writes to their paths would reach the outer
    volume, even where the nested mount was read-only. Call this function while the mount still
    works, because nested mounts are visible only then.
    """
    own = _mounts(_SELF)
    present = {it.device: it.label for it in _topmost(own, own) if it.label}
    found: dict[str, set[int]] = {label: set() for label in present.values()}
    for namespace, _, mounts in _other_namespaces():
        for label in {it.label for it in mounts if it.device in present} - _nesting(mounts):
            found[label].add(namespace)
    return found


def renew_copies(point: MountPoint, label: str, renewable: set[int]) -> None:
    """Replaces the copies of earlier mounts at `point` with copies of the current mount.

    `renewable` is the last result of `renewable_namespaces` for the earlier mount.
    """
    own = _mounts(_SELF)
    here = [it for it in own if it.point == bytes(point.path)]
    live = {it.device for it in _topmost(here, own) if it.label == label}
    # The guard is the empty file system beneath the volume's mount. A container that started while
    # no volume was mounted has a copy of the guard.
    guards = {it.device for it in here if it.source == GUARD}

    def stale(mounts: list[_Mount]) -> list[_Mount]:
        copies = [it for it in mounts if it.label == label or it.device in guards]
        return [it for it in _topmost(copies, mounts) if it.device not in live]

    if not live:
        return
    with opened(os.open(point.path, os.O_PATH)) as volume:
        # Detach the old mount first, which also removes it from the kubelet's namespace. If the new
        # mount were stacked on top, the kubelet would later remove only one of the two.
        for mount in stale(own):
            with suppress(OSError):  # The kubelet may have removed it.
                detach(mount.point)
                _renew(volume, _SELF, mount, is_detached=True)
        for namespace, process, mounts in _other_namespaces():
            is_renewable = namespace in renewable and label not in _nesting(mounts)
            for mount in stale(mounts):
                if is_renewable or mount.device in guards:
                    _renew(volume, process, mount, is_detached=False)
                else:
                    _warn(mount, "it has other mounts inside this one, or had only just started")


def _renew(volume: int, process: Path, mount: _Mount, *, is_detached: bool) -> None:
    # After a lookup in a dead mount, the kernel adds "//deleted" to its root in the mount table.
    path = mount.root.removesuffix(b"//deleted")
    try:
        with (
            opened(linux.open_beneath(volume, path)) as source,
            opened(os.open(process / "ns/mnt", os.O_RDONLY)) as namespace,
            opened(os.open(process / "root", os.O_PATH)) as root,
            opened(linux.open_beneath(root, mount.point)) as target,
        ):
            # Check that `target` is still the same mount. The container may have renamed a parent
            # directory since its mount table was read.
            own_id = b"mnt_id:\t%b\n" % mount.id
            if is_detached or own_id in (_SELF / f"fdinfo/{target}").read_bytes():
                linux.bind(source, target, namespace, mount.options.decode().split(","))
    except OSError as error:
        _warn(mount, str(error))


def _warn(mount: _Mount, reason: str) -> None:
    at = os.fsdecode(mount.point)
    _LOG.warning("a container lacks its volume until it restarts", at=at, reason=reason)


def _topmost(some: list[_Mount], mounts: list[_Mount]) -> list[_Mount]:
    covered = {(it.parent, it.point) for it in mounts}
    return [it for it in some if (it.id, it.point) not in covered]


def _nesting(mounts: list[_Mount]) -> set[str]:
    volumes = {it.id: it for it in mounts if it.label}
    inside = ((volumes.get(it.parent), it.point) for it in mounts)
    return {volume.label for volume, point in inside if volume and point != volume.point}


def _other_namespaces() -> Iterator[tuple[int, Path, list[_Mount]]]:
    """Yields the inode number, one process and the mounts of each mount namespace except ours.

    The list of mounts is empty if another user namespace owns the mount namespace, because its
    processes could lift the restrictions of a mount that we add.
    """
    seen, users = {(_SELF / "ns/mnt").stat().st_ino}, (_SELF / "ns/user").stat().st_ino
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError), opened(os.open(process / "ns/mnt", os.O_RDONLY)) as namespace:
            if (number := os.fstat(namespace).st_ino) in seen:
                continue
            with opened(fcntl.ioctl(namespace, _NS_GET_USERNS)) as owner:
                mounts = _mounts(process) if os.fstat(owner).st_ino == users else []
            seen.add(number)
            yield number, process, mounts


def _mounts(process: Path) -> list[_Mount]:
    """Returns a process's mounts, or none in the common case of no volume and no guard."""
    table = (process / "mountinfo").read_bytes()
    return list(map(_Mount._make, parse_mounts(table))) if b" holdfast" in table else []
