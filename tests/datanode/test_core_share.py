"""How a data node finds its cores, its NUMA node and its number of reactors."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from holdfast_datanode.config import FlashConfig
from holdfast_datanode.host.core_share import core_share
from holdfast_datanode.host.topology import Topology, device_number
from holdfast_kvstore.runtime.cores import default_reactors, usable_cores
from tests.support.datanode.sysfs import ALL_CORES, CORES, Sysfs


@pytest.fixture
def sysfs(tmp_path):
    return Sysfs(tmp_path / "sys")


def shares(sysfs, count, allowed=ALL_CORES):
    drives = tuple(Path(f"/mnt/{number}/flash") for number in range(count))
    configs = (FlashConfig(path=it, size_mib=64, host_drives=drives) for it in drives)
    found = (core_share(config, allowed, sysfs.topology) for config in configs)
    return [(share.cores, share.numa_node) for share in found]


def test_nodes_divide_the_physical_cores_of_their_drives_numa_node(sysfs):
    for number, numa_node in enumerate((1, 0, 1)):
        sysfs.drive(number, numa_node)
    assert shares(sysfs, 3) == [({4, 12, 5, 13}, 1), (CORES[0], 0), ({6, 14, 7, 15}, 1)]
    assert shares(sysfs, 3, {0, 4, 5}) == [({4}, 1), ({0}, 0), ({5}, 1)]


@pytest.mark.parametrize("count", [1, 3, 16, 17, 64])
def test_without_numa_all_cores_are_divided_and_every_node_gets_one(sysfs, count):
    for number in range(count):
        sysfs.drive(number, -1)
    cores, numa_nodes = zip(*shares(sysfs, count), strict=True)
    assert set(numa_nodes) == {None} and all(cores) and set().union(*cores) == ALL_CORES
    assert sum(map(len, cores)) == max(16, count)


def test_a_missing_drive_or_a_forbidden_numa_node_stops_no_node(sysfs):
    sysfs.drive(0, 1)
    assert shares(sysfs, 2) == [(CORES[1], 1), (CORES[1], None)]
    assert shares(sysfs, 2, {0, 1}) == [({0}, None), ({1}, None)]


def test_partitions_arrays_and_multipath_lead_to_their_drives(sysfs):
    near, also_near, far = sysfs.drive(0, 1), sysfs.drive(1, 1), sysfs.drive(2, 0)
    partition = sysfs.device(near / "nvme0n1p1", "/partition")
    (partition / "partition").touch()
    for name, members in (("near", (partition, also_near)), ("across", (near, far))):
        array = sysfs.device(sysfs.root / "devices/virtual/block" / name, f"/{name}")
        (array / "slaves").mkdir()
        for member in members:
            (array / "slaves" / member.name).symlink_to(member)
    subsystem = sysfs.root / "devices/virtual/nvme-subsystem/nvme-subsys2"
    sysfs.device(subsystem / "nvme2n1", "/multipath")
    (subsystem / "nvme2").symlink_to(far.parent)
    (far.parent / "numa_node").write_text("0\n")

    assert sysfs.topology.drives(Path("/near")) == {near, also_near}
    paths = ("/partition", "/near", "/across", "/multipath", "/absent")
    assert [sysfs.topology.numa_node(Path(it)) for it in paths] == [1, 1, None, 0, None]


def test_a_file_that_is_yet_to_be_made_is_on_the_device_of_its_folder(tmp_path):
    assert device_number(tmp_path / "flash") == tmp_path.stat().st_dev
    assert Topology().drives(tmp_path / "unmounted/flash") == set()


def test_host_drives_must_include_the_nodes_own():
    with pytest.raises(ValueError, match="must list this node's"):
        FlashConfig(path=Path("/a"), size_mib=64, host_drives=(Path("/b"),))


TAKE_SHARE = """
import os, sys, threading
from pathlib import Path
from holdfast_datanode.config import FlashConfig
from holdfast_datanode.host.core_share import take_core_share
from tests.support.datanode.sysfs import Sysfs
sysfs, drive = Sysfs(Path(sys.argv[1])), Path("/mnt/0/flash")
sysfs.drive(0, 0)
sysfs.write("devices/system/node/node0/cpulist", sys.argv[2])
earlier = threading.Thread(target=threading.Event().wait, daemon=True)
earlier.start()
take_core_share(FlashConfig(path=drive, size_mib=64, host_drives=(drive,)), sysfs.topology)
print(*os.sched_getaffinity(0), *os.sched_getaffinity(earlier.native_id))
maps = Path("/proc/self/numa_maps")
print(maps.read_text().split()[1] if maps.exists() else "no NUMA")
"""


def test_a_process_takes_its_cores_and_its_memory_policy(tmp_path):
    core = max(os.sched_getaffinity(0))
    command = [sys.executable, "-c", TAKE_SHARE, tmp_path, str(core)]
    output = subprocess.check_output(command, cwd=Path(__file__).parents[2], text=True, timeout=120)
    *log, cores, policy = output.splitlines()
    assert cores == f"{core} {core}"
    assert policy in ("prefer:0", "no NUMA") or "not permitted" in "".join(log)


@pytest.mark.parametrize(
    ("groups", "files", "cores"),
    [
        ("0::/a/b", {"a/b/cpu.max": "max 100000"}, 48),
        ("0::/a/b", {"a/b/cpu.max": "900000 100000", "a/cpu.max": "250000 100000"}, 3),
        ("0::/of/the/host", {"cpu.max": "5000 100000"}, 1),
        ("0::/", {"cpu.max": "9900000 100000"}, 48),
        (
            "3:cpu,cpuacct:/a",
            {"cpu/a/cpu.cfs_quota_us": "800", "cpu/a/cpu.cfs_period_us": "100"},
            8,
        ),
        (
            "3:cpu,cpuacct:/a",
            {"cpu/a/cpu.cfs_quota_us": "-1", "cpu/a/cpu.cfs_period_us": "100"},
            48,
        ),
    ],
)
def test_usable_cores_follow_the_affinity_and_the_lowest_quota(
    sysfs, monkeypatch, groups, files, cores
):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(48)))
    for name, text in (files | {"own": groups}).items():
        sysfs.write(name, text)
    assert usable_cores(sysfs.root, sysfs.root / "own") == cores


def test_reactors_take_half_of_the_cores():
    assert [default_reactors(it) for it in (0, 1, 2, 4, 9, 32, 256)] == [1, 1, 1, 2, 4, 16, 16]
