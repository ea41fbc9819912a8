"""What the mount and the CSI driver share: flushes and capacity."""

from __future__ import annotations

import os
from pathlib import Path

from holdfast import VolumeInfo

FLUSH_XATTR = "security.holdfast.flush"
"""Reading this attribute commits deferred changes. The read gives EOPNOTSUPP on success."""
_UNLIMITED_BYTES, _UNLIMITED_FILES = 1 << 50, 1 << 32


def xattr_errno(path: Path, name: str) -> int:
    """Reads an extended attribute, and returns the errno or 0. The read always reaches the mount's
    process, because the kernel does not cache extended attributes."""
    try:
        os.getxattr(path, name)
    except OSError as error:
        return error.errno or 0
    return 0


def capacity(info: VolumeInfo) -> tuple[int, int, int, int]:
    """Returns the total bytes, free bytes, total files and free files of a mounted volume."""
    nbytes, files = info.quota_bytes or _UNLIMITED_BYTES, info.quota_files or _UNLIMITED_FILES
    free_bytes = nbytes - info.used_bytes if info.free_bytes is None else info.free_bytes
    free_files = files - info.files if info.free_files is None else info.free_files
    return nbytes, max(0, free_bytes), files, max(0, free_files)
