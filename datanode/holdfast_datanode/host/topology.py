"""Reads a machine's drives, cores and NUMA nodes from sysfs."""

from __future__ import annotations

import stat
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

from holdfast_kvstore.runtime.drives import drives_under
from holdfast_kvstore.runtime.files import read_value


def device_number(path: Path) -> int:
    """Returns the block device that `path` is, or that holds it. A file need not exist yet."""
    status = (path if path.exists() else path.parent).stat()
    return status.st_rdev if stat.S_ISBLK(status.st_mode) else status.st_dev


def parse_cores(text: str) -> frozenset[int]:
    """Parses a list such as `0-3,8`."""
    ranges = (part.split("-") for part in text.strip().split(",") if part)
    return frozenset(core for ends in ranges for core in range(int(ends[0]), int(ends[-1]) + 1))


@dataclass(frozen=True, slots=True)
class Topology:
    """A reader of sysfs. Unreadable values are reported as unknown, and never raise."""

    sysfs: Path = Path("/sys")
    device_of: Callable[[Path], int] = device_number

    def drives(self, path: Path) -> set[Path]:
        """Returns the sysfs folders of the drives under a file, partition, RAID or mapping."""
        try:
            device = self.device_of(path)
        except OSError:
            return set()
        return drives_under(device, self.sysfs)

    def numa_node(self, path: Path) -> int | None:
        """Returns the NUMA node of the drives under `path`, or None unless they all share one."""
        found = {read_value(file) for drive in self.drives(path) for file in _numa_files(drive)}
        text = found.pop() if len(found) == 1 else ""
        return int(text) if text.isdigit() else None

    def online_cores(self) -> frozenset[int]:
        return parse_cores(read_value(self.sysfs / "devices/system/cpu/online"))

    def cores(self, numa_node: int) -> frozenset[int]:
        return parse_cores(read_value(self.sysfs / f"devices/system/node/node{numa_node}/cpulist"))

    def memory_bytes(self, numa_node: int) -> int | None:
        words = read_value(self.sysfs / f"devices/system/node/node{numa_node}/meminfo").split()
        return int(words[words.index("MemTotal:") + 1]) * 1024 if "MemTotal:" in words else None

    def in_physical_order(self, cores: Iterable[int]) -> list[int]:
        """Sorts cores so that the hardware threads of one physical core are adjacent."""

        def position(core: int) -> tuple[int, int]:
            file = self.sysfs / f"devices/system/cpu/cpu{core}/topology/thread_siblings_list"
            return min(parse_cores(read_value(file)), default=core), core

        return sorted(cores, key=position)


def _numa_files(drive: Path) -> list[Path]:
    for folder in drive.parents:
        if (folder / "numa_node").exists():
            return [folder / "numa_node"]
    # With NVMe multipath, the parent is a virtual subsystem that links to its controllers.
    return list(drive.parent.glob("nvme*/numa_node"))
