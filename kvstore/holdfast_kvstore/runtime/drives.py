"""Finds the drives that hold a block device, in sysfs."""

from __future__ import annotations

import os
from pathlib import Path


def drives_under(device: int, sysfs: Path = Path("/sys")) -> set[Path]:
    """Returns the sysfs folders of the drives under a drive, partition, RAID or mapping."""
    return _drives(sysfs / f"dev/block/{os.major(device)}:{os.minor(device)}")


def _drives(link: Path) -> set[Path]:
    if not link.exists():
        return set()
    folder = link.resolve()
    if (folder / "partition").exists():
        folder = folder.parent
    return {drive for lower in folder.glob("slaves/*") for drive in _drives(lower)} or {folder}
