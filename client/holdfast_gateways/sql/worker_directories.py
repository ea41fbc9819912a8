"""The workers' private directories. A worker keeps its own locked for as long as it runs."""

from __future__ import annotations

import fcntl
import os
import shutil
import tempfile
from contextlib import suppress
from pathlib import Path

IN_MEMORY = "/dev/shm"
"""The fallback root for a worker that has no writable disk, and that therefore cannot spill."""
_PREFIX = "holdfast-sql-"


def root_on_disk(chosen: str) -> str:
    """Returns where workers spill. /tmp is not the default, because it is often in memory."""
    return chosen or os.environ.get("TMPDIR") or "/var/tmp"


def claim(root: str) -> Path:
    """Returns a new directory for this process. Raises OSError."""
    made = Path(tempfile.mkdtemp(prefix=f".{_PREFIX}", dir=root)).resolve()
    fcntl.flock(os.open(made, os.O_RDONLY), fcntl.LOCK_EX)
    # Remove the leading dot only now. `sweep` skips such names, so it never sees a new directory
    # before it is locked.
    return made.rename(made.with_name(made.name[1:]))


def sweep(chosen: str) -> None:
    """Removes the directories of all this user's exited workers, also those of other gateways."""
    roots = map(Path, (root_on_disk(chosen), IN_MEMORY))
    for path in (path for root in roots for path in root.glob(f"{_PREFIX}*")):
        with suppress(OSError):
            descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
            try:
                if os.fstat(descriptor).st_uid == os.geteuid():
                    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    shutil.rmtree(path)
            finally:
                os.close(descriptor)
