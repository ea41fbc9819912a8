"""Keeps a data node from creating its store on a drive that holds something else."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from holdfast_kvstore.errors import ConfigInvalid, Unavailable

_DEADLINE_S = 30
_SYSTEM_PROGRAMS = "/usr/sbin:/sbin"
"""Where `wipefs` is installed. Only root has these folders in its PATH."""


def check_unused(path: Path) -> None:
    """Raises ConfigInvalid if a file or device has the signature of a file system, a partition
    table, a RAID array or the like. Many of these begin with zeros, as an unused drive does."""
    if not (path.is_block_device() or (path.is_file() and path.stat().st_blocks)):
        return
    try:
        found = subprocess.run(
            ["wipefs", "--no-act", "--noheadings", "--output", "TYPE", "--", path],
            env={"PATH": f"{_SYSTEM_PROGRAMS}:{os.environ.get('PATH', os.defpath)}"},
            capture_output=True,
            text=True,
            timeout=_DEADLINE_S,
            check=True,
        )
    except (OSError, subprocess.SubprocessError) as error:
        cause = str(getattr(error, "stderr", None) or error).strip()
        raise Unavailable(
            f"cannot check with `wipefs` of util-linux that flash.path {path} is unused: {cause}"
        ) from error
    if kinds := sorted(set(found.stdout.split())):
        raise ConfigInvalid(
            f"flash.path {path} holds {' and '.join(kinds)}, and no Holdfast flash store: check "
            "that this is the right disk, and see docs/operations/data-nodes.md; it was not changed"
        )
