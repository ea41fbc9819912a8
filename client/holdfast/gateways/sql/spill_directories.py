"""Each worker spills into a directory of its own, which it keeps locked for as long as it lives."""

from __future__ import annotations

import fcntl
import os
import shutil
import tempfile
from contextlib import suppress
from pathlib import Path

_PREFIX = "holdfast-spill-"


def _root(chosen: str) -> Path:
    """/tmp is not the default, because it is often in memory."""
    return Path(chosen or os.environ.get("TMPDIR") or "/var/tmp").absolute()


def claim(root: str) -> str:
    """Returns a new directory for this process. Raises OSError."""
    made = Path(tempfile.mkdtemp(prefix=f".{_PREFIX}", dir=_root(root)))
    fcntl.flock(os.open(made, os.O_RDONLY), fcntl.LOCK_EX)
    return str(made.rename(made.with_name(made.name[1:])))  # Only now can `sweep` see it.


def sweep(root: str) -> None:
    """Removes the directories of this user's workers that have ended, of whichever gateway."""
    for path in _root(root).glob(f"{_PREFIX}*"):
        with suppress(OSError):
            descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
            try:
                if os.fstat(descriptor).st_uid == os.geteuid():
                    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    shutil.rmtree(path)
            finally:
                os.close(descriptor)
