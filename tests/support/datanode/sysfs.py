"""A sysfs tree for tests: two NUMA nodes, each with four cores of two hardware threads."""

import os
from pathlib import Path

from holdfast_datanode.host.topology import Topology

CORES = {0: {0, 1, 2, 3, 8, 9, 10, 11}, 1: {4, 5, 6, 7, 12, 13, 14, 15}}
ALL_CORES = CORES[0] | CORES[1]


class Sysfs:
    def __init__(self, root: Path):
        self.root, self._devices = root, {}
        self.topology = Topology(root, self._device_of)
        self.write("devices/system/cpu/online", "0-15")
        for core in ALL_CORES:
            siblings = f"{core % 8},{core % 8 + 8}"
            self.write(f"devices/system/cpu/cpu{core}/topology/thread_siblings_list", siblings)
        for node, cores in enumerate(("0-3,8-11", "4-7,12-15")):
            self.write(f"devices/system/node/node{node}/cpulist", cores)
            self.write(
                f"devices/system/node/node{node}/meminfo", f"Node {node} MemTotal: 4194304 kB"
            )

    def write(self, name: str, text: str) -> None:
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(f"{text}\n")

    def drive(self, number: int, numa_node: int, path=None) -> Path:
        """Adds an NVMe drive, which holds `path`, and returns its folder."""
        card = f"devices/pci0000:00/0000:00:{number:02}.0"
        self.write(f"{card}/numa_node", str(numa_node))
        folder = self.root / card / f"nvme/nvme{number}/nvme{number}n1"
        return self.device(folder, path or f"/mnt/{number}/flash")

    def device(self, folder: Path, path) -> Path:
        """Adds a block device that holds `path`."""
        folder.mkdir(parents=True, exist_ok=True)
        minor = len(self._devices)
        self._devices[Path(path)] = os.makedev(259, minor)
        (self.root / "dev/block").mkdir(parents=True, exist_ok=True)
        (self.root / f"dev/block/259:{minor}").symlink_to(folder)
        return folder

    def _device_of(self, path: Path) -> int:
        if path not in self._devices:
            raise FileNotFoundError(path)
        return self._devices[path]
