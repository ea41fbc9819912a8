"""Temporary directories that a process keeps locked, so that others can remove them after it."""

from __future__ import annotations

import fcntl
import os
import shutil
import tempfile
from contextlib import suppress
from pathlib import Path

IN_MEMORY = "/dev/shm"
_PREFIX = "holdfast-private-"


def claim(root: str) -> Path:
    """Returns a new directory for this process. Raises OSError."""
    made = Path(tempfile.mkdtemp(prefix=f".{_PREFIX}", dir=root)).resolve()
    fcntl.flock(os.open(made, os.O_RDONLY), fcntl.LOCK_EX)
    # Remove the leading dot only now. `sweep` skips such names, so it never sees a new directory
    # before it is locked.
    return made.rename(made.with_name(made.name[1:]))


def sweep(root: str) -> None:
    """Removes the directories of all this user's processes that have exited."""
    for path in Path(root).glob(f"{_PREFIX}*"):
        with suppress(OSError):
            descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
            try:
                if os.fstat(descriptor).st_uid == os.geteuid():
                    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    shutil.rmtree(path)
            finally:
                os.close(descriptor)
