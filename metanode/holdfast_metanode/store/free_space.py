"""Recognizes a full disk by its free space. LMDB reports one as an I/O error, or crashes."""

from __future__ import annotations

import shutil
from pathlib import Path

FREE_BYTES_MIN = 16 << 20
"""With less, a member proposes no change. The rest is for the changes that are under way."""
REMEDY = "free some space on it, or enlarge it"


def lack_of_space(folder: Path, needed_bytes: int = FREE_BYTES_MIN) -> str:
    """Says that the folder's disk is full and what to do, or returns "". Raises OSError."""
    usage = shutil.disk_usage(folder)
    if usage.free >= needed_bytes or not usage.total:  # Some file systems report no sizes.
        return ""
    return (
        f"the disk of {folder} is full, with {usage.free >> 20} of the necessary "
        f"{needed_bytes >> 20} MiB free: {REMEDY}"
    )
