"""The system calls of the workload `Subtrees`. As those of `mount_calls`, they run in workers."""

from __future__ import annotations

import errno
import os
import stat
import threading
import time
from collections.abc import Sequence
from contextlib import suppress

from tests.chaos.gateways.mount_calls import opened, read
from tests.chaos.gateways.subtree_model import Change, File, Tree


def change(
    root: int, top: str, changes: Sequence[Change], gap_s: float
) -> list[tuple[float, float]]:
    """Returns the monotonic times of each change. An OSError gets them as `times_s`."""
    times_s = []
    try:
        with opened(root, top, os.O_PATH) as directory:
            for each in changes:
                threading.Event().wait(gap_s)
                start_s = time.monotonic()
                _apply(directory, each)
                times_s.append((start_s, time.monotonic()))
    except OSError as error:
        error.times_s = times_s
        raise
    return times_s


def _apply(directory: int, each: Change) -> None:
    path = each.path
    match each.kind:
        case "create":
            with opened(directory, path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC):
                pass
        case "append":
            with opened(directory, path, os.O_WRONLY | os.O_APPEND) as descriptor:
                os.write(descriptor, each.data)
        case "fsync":
            with opened(directory, path, os.O_RDONLY) as descriptor:
                os.fsync(descriptor)
        case "chmod":
            os.chmod(path, each.mode, dir_fd=directory)
        case "mkdir":
            os.mkdir(path, dir_fd=directory)
        case "remove":
            (os.unlink if path[-2] == "f" else os.rmdir)(path, dir_fd=directory)
        case "rename":
            os.rename(path, each.target, src_dir_fd=directory, dst_dir_fd=directory)
        case "link":
            os.link(path, each.target, src_dir_fd=directory, dst_dir_fd=directory)


def is_synced(root: int, top: str) -> bool:
    """Returns False if the mount reports lost changes."""
    with opened(root, top, os.O_RDONLY) as directory:
        try:
            os.fsync(directory)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            return False
    return True


def view(root: int, top: str, names: Sequence[str], wait_s: float) -> list[Tree]:
    """Returns the tree as opens of `names` find it, and as listings do.

    After a wait, a file also counts as different if `stat` has given another size before the open.
    """
    threading.Event().wait(wait_s)
    by_name: Tree = {}
    with opened(root, top, os.O_RDONLY) as directory:
        for path in names:
            size = None
            with suppress(FileNotFoundError):
                size = os.stat(path, dir_fd=directory).st_size if wait_s else None
            if (content := read(directory, path)) is not None:
                mode = stat.S_IMODE(os.stat(path, dir_fd=directory).st_mode)
                by_name[path] = File(mode if not wait_s or size == len(content) else 0, content)
        listed: Tree = {}
        for path in [it.name for it in os.scandir(directory)]:
            if path in names:
                listed[path] = by_name.get(path, File(0, b""))
                continue
            listed[path] = by_name[path] = None
            with opened(directory, path, os.O_RDONLY) as below:
                for each in (f"{path}/{it.name}" for it in list(os.scandir(below))):
                    listed[each] = by_name.get(each, File(0, b""))
    return [by_name, listed]
