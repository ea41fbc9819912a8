"""Finds, prepares and unmounts mount points."""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import re
import shutil
import subprocess
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from holdfast.errors import (
    DeadlineExceeded,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    Unsupported,
)
from holdfast_gateways.runtime.mounts import FLUSH_XATTR, xattr_errno
from holdfast_kvstore.runtime.mount_table import OWN_TABLE, parse_mounts

SUBTYPE = "holdfast"
_KINDS = (b"fuse", f"fuse.{SUBTYPE}".encode())
DEVICE = Path("/dev/fuse")
_CAP_SYS_ADMIN = 21
_MNT_FORCE, _MNT_DETACH = 1, 2
_DEAD = (errno.ENOTCONN, errno.ECONNABORTED)
_RESPONSE_S = 30.0
_POLL_S = 0.02


@dataclass(frozen=True, slots=True)
class Mounted:
    """A line of the kernel's mount table."""

    path: Path
    source: str
    device: str
    """The device number, as `major:minor`."""


def find(directory: Path) -> Mounted | None:
    """Returns the Holdfast mount at a directory, without sending that mount a request."""
    absolute = Path(os.path.normpath(directory.absolute()))
    mounts = _mount_table()
    found = mounts.get(absolute.parent.resolve() / absolute.name)
    return found or mounts.get(Path(os.path.realpath(directory)))


def _mount_table() -> dict[Path, Mounted | None]:
    """Returns the topmost mount at each mount point, or None if it is not one of Holdfast."""
    mounts: dict[Path, Mounted | None] = {}
    for mount in parse_mounts(OWN_TABLE.read_bytes()):
        path, source = Path(os.fsdecode(mount.point)), os.fsdecode(mount.source)
        is_ours = mount.kind in _KINDS and source.startswith("holdfast://")
        mounts[path] = Mounted(path, source, mount.device.decode()) if is_ours else None
    return mounts


def missing_requirement() -> tuple[str, str] | None:
    """Returns why this process cannot mount, and what to do about it, or None if it can."""
    try:
        os.close(os.open(DEVICE, os.O_RDWR))
    except PermissionError:
        return (
            f"this user may not open {DEVICE}",
            f"run `chmod 666 {DEVICE}` as root, or start the container with --device {DEVICE}",
        )
    except OSError:
        return (
            f"{DEVICE} is missing",
            f"run `modprobe fuse` as root, or start the container with --device {DEVICE} "
            "--cap-add SYS_ADMIN",
        )
    if _may_call_mount() or (os.geteuid() and _helper()):
        return None
    if os.geteuid():
        return "fusermount3 is not installed", "install the package fuse3, or mount as root"
    return "the capability SYS_ADMIN is missing", "start the container with --cap-add SYS_ADMIN"


def _may_call_mount() -> bool:
    found = re.search(rb"^CapEff:\s*(\w+)", Path("/proc/self/status").read_bytes(), re.MULTILINE)
    return found is not None and bool(int(found[1], 16) >> _CAP_SYS_ADMIN & 1)


def _helper() -> str | None:
    return shutil.which("fusermount3") or shutil.which("fusermount")


def prepare(directory: Path, *, may_be_served: bool = False) -> Path:
    """Checks a mount point, removes any dead mount from it, and returns its real path.

    A live mount there is an error, unless `may_be_served` is set.
    """
    if (missing := missing_requirement()) is not None:
        raise Unsupported("cannot mount, because {}: {}".format(*missing))
    while (mounted := find(directory)) is not None:
        if not _is_served(mounted):
            detach(mounted)
        elif may_be_served:
            _close_inherited(mounted)
            return mounted.path
        else:
            raise FailedPrecondition(
                f"{mounted.source} is already mounted at {directory}: run `holdfast umount` first, "
                "or pass --replace"
            )
    path = Path(os.path.realpath(directory))
    if not path.exists():
        raise NotFound(f"the mount point {directory} does not exist: create the directory")
    if not path.is_dir():
        raise InvalidArgument(f"the mount point {directory} is not a directory")
    return path


def _close_inherited(mounted: Mounted) -> None:
    """Closes inherited descriptors of files in the mount. They would keep the mount busy, and block
    this process's exit."""
    device = os.makedev(*map(int, mounted.device.split(":")))
    for descriptor in [int(it.name) for it in Path("/proc/self/fd").iterdir()]:
        with contextlib.suppress(OSError):  # The listing's own descriptor is already closed.
            if os.fstat(descriptor).st_dev != device:
                continue
            if descriptor <= 2:
                raise InvalidArgument(
                    f"a standard stream of this command is a file in {mounted.path}: "
                    "redirect it elsewhere"
                )
            os.close(descriptor)


def _is_served(mounted: Mounted) -> bool:
    problem = "does not respond: run `holdfast umount --force`"
    return _ask(mounted, "security.none", _RESPONSE_S, problem) not in _DEAD


def _flush(mounted: Mounted, wait_s: float) -> None:
    problem = (
        "has changes that it cannot commit yet: see `holdfast status`, and try again. With --lazy "
        "it goes on trying in the background"
    )
    if (number := _ask(mounted, FLUSH_XATTR, wait_s, problem)) not in (errno.EOPNOTSUPP, *_DEAD):
        raise FailedPrecondition(
            f"the mount at {mounted.path} could not commit all changes ({os.strerror(number)}): "
            "see its log, and then unmount again"
        )


def _ask(mounted: Mounted, name: str, wait_s: float, problem: str) -> int:
    """Reads the extended attribute `name` of a mount, and returns the resulting error number. After
    `wait_s`, it raises DeadlineExceeded with the text `problem`."""
    outcomes: list[int] = []
    thread = threading.Thread(
        target=lambda: outcomes.append(xattr_errno(mounted.path, name)), daemon=True
    )
    thread.start()
    thread.join(wait_s)
    if not outcomes:
        raise DeadlineExceeded(f"the mount at {mounted.path} {problem}")
    return outcomes[0]


def hold(directory: Path) -> int | None:
    """Locks the directory beneath a new mount, and returns the lock's descriptor.

    The lock lasts until the mount's process exits, so `unmount` uses it to wait for that exit.
    """
    with contextlib.suppress(OSError):  # Not every file system supports locks.
        fcntl.flock(descriptor := os.open(directory, os.O_RDONLY), fcntl.LOCK_SH | fcntl.LOCK_NB)
        return descriptor
    return None


def detach(mounted: Mounted) -> None:
    """Unmounts lazily. Open files keep working as long as the mount's process runs."""
    _unmount(mounted, _MNT_DETACH)


def unmount(directory: Path, *, lazy: bool = False, force: bool = False, wait_s: float) -> bool:
    """Unmounts, and waits until the server has committed its changes and released its locks.

    Returns False on a timeout. The server keeps running while a container has a copy of the mount.

    Args:
        directory: The mount point.
        lazy: Detach a mount that is in use. Its server runs until the last file is closed.
        force: Detach it, and fail the calls on its open files.
        wait_s: How long to wait for the server.
    """
    mounted = find(directory)
    if mounted is None:
        raise NotFound(f"no volume is mounted at {directory}")
    is_served = not (force or lazy) and _is_served(mounted)
    if is_served:
        _flush(mounted, wait_s)
    _unmount(mounted, 0 if is_served else _MNT_DETACH | (_MNT_FORCE if force else 0))
    return not is_served or _wait_for_server(mounted.path, wait_s)


def _unmount(mounted: Mounted, flags: int) -> None:
    if _may_call_mount() or (helper := _helper()) is None:
        if not ctypes.CDLL(None, use_errno=True).umount2(bytes(mounted.path), flags):
            return
        reason = os.strerror(ctypes.get_errno())
    else:
        if flags & _MNT_FORCE:
            connection = mounted.device.partition(":")[2]
            # Containers often lack /sys/fs/fuse. Then only root can abort the open files.
            with contextlib.suppress(FileNotFoundError):
                Path(f"/sys/fs/fuse/connections/{connection}/abort").write_text("1")
        command = [helper, "-uz" if flags else "-u", "--", str(mounted.path)]
        ended = subprocess.run(command, capture_output=True, timeout=_RESPONSE_S, check=False)
        if not ended.returncode:
            return
        reason = ended.stderr.decode(errors="replace").strip()
    if os.strerror(errno.EBUSY) in reason:
        reason = "it is in use: close its files and leave its directories, or pass --lazy"
    raise FailedPrecondition(f"cannot unmount {mounted.path}: {reason}")


def _wait_for_server(directory: Path, wait_s: float) -> bool:
    deadline_s = time.monotonic() + wait_s
    while _is_held(directory):
        if time.monotonic() > deadline_s:
            return False
        time.sleep(_POLL_S)
    return True


def _is_held(directory: Path) -> bool:
    try:
        with contextlib.ExitStack() as stack:
            descriptor = os.open(directory, os.O_RDONLY)
            stack.callback(os.close, descriptor)
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def load_root_attributes(directory: Path) -> None:
    """Makes the kernel fetch the mode of a new mount's root, which it first assumes to be 0.

    The kernel discards attributes that are invalidated while it fetches them, and would then deny
    the first access. A child process triggers the fetch, because a process that waits for a reply
    from its own mount cannot be killed.
    """
    command = ["sh", "-c", 'test -x "$0" || test -x "$0"', str(directory)]
    with contextlib.suppress(OSError, subprocess.TimeoutExpired):
        subprocess.run(command, timeout=_RESPONSE_S, check=False)


def set_read_ahead(directory: Path, nbytes: int) -> None:
    """Raises the kernel's read-ahead from its default of 128 KiB. Only root can."""
    if (mounted := find(directory)) is not None:
        with contextlib.suppress(OSError):
            Path(f"/sys/class/bdi/{mounted.device}/read_ahead_kb").write_text(str(nbytes >> 10))
