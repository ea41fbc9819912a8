"""The cores that a process may use, and the number of reactors that suits them."""

from __future__ import annotations

import contextlib
import math
import os
from collections.abc import Iterator
from pathlib import Path

from holdfast_kvstore.runtime.memory_room import CONTROL_GROUPS, OWN_CONTROL_GROUPS, group_folders

_REACTORS_MAX = 16


def usable_cores(mounted: Path = CONTROL_GROUPS, own: Path = OWN_CONTROL_GROUPS) -> int:
    """Returns the cores of the affinity mask, or fewer if a control group has a lower quota."""
    return min([len(os.sched_getaffinity(0)), *_quotas(mounted, own)])


def default_reactors(cores: int) -> int:
    """Returns a data node's reactor count, which leaves half its cores to flash and the kernel."""
    return max(1, min(cores // 2, _REACTORS_MAX))


def _quotas(mounted: Path, own: Path) -> Iterator[int]:
    for folder, version in group_folders("cpu", mounted, own):
        files = ("cpu.max",) if version == 2 else ("cpu.cfs_quota_us", "cpu.cfs_period_us")
        with contextlib.suppress(OSError, ValueError):  # No such cgroup, or no quota ("max").
            text = " ".join((folder / name).read_text() for name in files)
            quota_us, period_us = map(int, text.split())
            if quota_us > 0:
                yield math.ceil(quota_us / period_us)
