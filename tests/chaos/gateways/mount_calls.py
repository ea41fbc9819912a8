"""The system calls of the mount workloads, which run in worker processes.

The main process must have no file of a mount open: a child that it starts would wait for the mount
when it closes its copy, also if that child is the data node for which the mount waits.
"""

from __future__ import annotations

import fcntl
import multiprocessing
import os
import signal
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from tests.chaos.gateways.models import Edit


def start_worker() -> None:
    """Makes this process end with its parent."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)

    def watch() -> None:
        multiprocessing.parent_process().join()
        os._exit(1)

    threading.Thread(target=watch, daemon=True).start()


def run(root: str, function: Callable[..., Any], *arguments: object) -> Any:
    """Calls `function` with a descriptor of `root`, a directory that exists only in the mount.

    No call can therefore take the empty mount point for the volume.
    """
    with opened(None, root, os.O_PATH) as directory:
        return function(directory, *arguments)


def read(directory: int, path: str) -> bytes | None:
    try:
        descriptor = os.open(path, os.O_RDONLY, dir_fd=directory)
    except FileNotFoundError:
        return None
    with os.fdopen(descriptor, "rb") as file:
        return file.read()


def publish(directory: int, path: str, draft: str, content: bytes, if_absent: bool) -> bool:
    """Writes a draft, and renames or links it. Returns False if `if_absent` was not met."""
    with opened(directory, draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL) as descriptor:
        _write(descriptor, Edit(0, content))
    if not if_absent:
        os.rename(draft, path, src_dir_fd=directory, dst_dir_fd=directory)
        return True
    try:
        os.link(draft, path, src_dir_fd=directory, dst_dir_fd=directory)
    except FileExistsError:
        return False
    finally:
        os.unlink(draft, dir_fd=directory)
    return True


def unlink(directory: int, path: str) -> bool:
    try:
        os.unlink(path, dir_fd=directory)
    except FileNotFoundError:
        return False
    return True


def claim(directory: int, path: str) -> bool:
    """Returns whether this call created the file."""
    try:
        with opened(directory, path, os.O_WRONLY | os.O_CREAT | os.O_EXCL):
            return True
    except FileExistsError:
        return False


def edit(directory: int, path: str, edits: Sequence[Edit], hold_s: float) -> None:
    """Syncs and waits after each edit but the last, which only `close` makes durable.

    An OSError gets the attribute `acknowledged`, the number of edits that were synced before it.
    """
    acknowledged = 0
    try:
        with opened(directory, path, os.O_RDWR) as descriptor:
            for each in edits[:-1]:
                _write(descriptor, each)
                os.fsync(descriptor)
                acknowledged += 1
                threading.Event().wait(hold_s)
            _write(descriptor, edits[-1])
    except OSError as error:
        error.acknowledged = acknowledged
        raise


def increment(directory: int, path: str, lock: str, hold_s: float) -> int:
    """Adds one to a counter under `flock` or `lockf`, and returns the new count."""
    with opened(directory, path, os.O_RDWR) as descriptor:
        os.pread(descriptor, 8, 0)  # Taking the lock must discard what this has cached.
        getattr(fcntl, lock)(descriptor, fcntl.LOCK_EX)
        count = int.from_bytes(os.pread(descriptor, 8, 0), "big") + 1
        threading.Event().wait(hold_s)
        _write(descriptor, Edit(0, count.to_bytes(8, "big")))
        os.fsync(descriptor)
    return count


def _write(descriptor: int, change: Edit) -> None:
    if not change.data:
        os.ftruncate(descriptor, change.offset)
    written = 0
    while written < len(change.data):
        written += os.pwrite(descriptor, change.data[written:], change.offset + written)


@contextmanager
def opened(directory: int | None, path: str, flags: int) -> Iterator[int]:
    descriptor = os.open(path, flags, 0o644, dir_fd=directory)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
