"""Where the workers have their private directories."""

from __future__ import annotations

import os

from holdfast_kvstore.runtime import private_directories


def root_on_disk(chosen: str) -> str:
    """Returns where workers spill. /tmp is not the default, because it is often in memory."""
    return chosen or os.environ.get("TMPDIR") or "/var/tmp"


def sweep(chosen: str) -> None:
    """Removes the directories of exited workers. One that has no writable disk cannot spill, and
    has its directory in memory."""
    private_directories.sweep(root_on_disk(chosen), private_directories.IN_MEMORY)
