"""The sandboxes of the systemd units, as systemd's own tools judge them."""

import re
import shutil
import subprocess

import pytest

from tests.support.deploy.machines import COMMAND_S
from tests.support.privileges import lacking
from tests.support.source_files import ROOT

UNITS = sorted((ROOT / "ops/systemd").glob("*.service"))
NEEDED_CALLS = {"io_uring_setup", "io_uring_enter", "io_uring_register", "memfd_create", "ioctl"}
NEEDED_CALLS |= {"mlock", "set_mempolicy", "sched_setaffinity", "prlimit64", "fallocate"}


def analyze(*words) -> str:
    if shutil.which("systemd-analyze") is None:
        lacking("needs systemd-analyze")
    done = subprocess.run(
        ["systemd-analyze", *words], capture_output=True, text=True, timeout=COMMAND_S
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def calls_of(name: str) -> set[str]:
    if not name.startswith("@"):
        return {name}
    members = re.findall(r"^ +([@\w-]+)$", analyze("syscall-filter", name), re.MULTILINE)
    return {call for member in members for call in calls_of(member)}


@pytest.mark.parametrize("unit", UNITS, ids=lambda unit: unit.stem)
def test_a_unit_is_hardened_and_keeps_what_its_daemon_needs(tmp_path, unit):
    instance = shutil.copy(unit, tmp_path / unit.name.replace("@", "@s3"))
    analyze("security", "--offline=true", "--threshold=30", instance)
    settings = dict(re.findall(r"^(\w+)=(.*)", unit.read_text(), re.MULTILINE))
    assert calls_of(settings["SystemCallFilter"]) >= NEEDED_CALLS
    # These would hide drives, RDMA devices, or the boot id in /proc.
    assert not {"PrivateDevices", "ProtectClock", "DeviceAllow", "ProcSubset"} & set(settings)
    assert int(settings["LimitNOFILE"]) >= 1 << 18
    assert "metanode" in unit.name or settings["LimitMEMLOCK"] == "infinity"
