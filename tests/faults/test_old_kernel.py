"""A cluster on the oldest kernel that is not refused, imitated by a seccomp filter."""

from __future__ import annotations

import ctypes
import errno
import mmap
import platform
import re
import struct
import subprocess
import sys
from pathlib import Path

import pytest

import holdfast
from tests.support.datanode.process_rig import Blocks
from tests.support.patience import PATIENT

pytestmark = pytest.mark.process
MADVISE = {"x86_64": 28, "aarch64": 233}
"""The number of the system call."""
LAST_SYSTEM_CALL = 427
"""Of Linux 5.1: io_uring_register."""
LAST_ADVICE = 19
"""Of Linux 5.1: MADV_KEEPONFORK."""
MADV_POPULATE_WRITE = 23
ARENA_MIB = 64


@pytest.mark.skipif(platform.machine() not in MADVISE, reason="needs an x86-64 or Arm64 CPU")
def test_a_cluster_serves_from_resident_memory_on_linux_5_1() -> None:
    command = (sys.executable, "-m", "tests.faults.test_old_kernel")
    ended = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True)
    assert ended.returncode == 0, ended.stderr


def refuse_what_is_newer() -> None:
    """From here on this process and its children lack later system calls and kinds of advice."""
    load, if_equal, if_greater, finish = 0x20, 0x15, 0x25, 0x06
    fail, allow = 0x0005_0000, 0x7FFF_0000
    instructions = [  # operation, how many to skip if true and if false, operand
        (load, 0, 0, 0),  # the system call
        (if_greater, 0, 1, LAST_SYSTEM_CALL),
        (finish, 0, 0, fail | errno.ENOSYS),
        (if_equal, 0, 3, MADVISE[platform.machine()]),
        (load, 0, 0, 32),  # its third argument
        (if_greater, 0, 1, LAST_ADVICE),
        (finish, 0, 0, fail | errno.EINVAL),
        (finish, 0, 0, allow),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *it) for it in instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    set_no_new_privileges, set_seccomp, filter_mode = 38, 22, 2
    prctl = ctypes.CDLL(None).prctl
    assert prctl(set_no_new_privileges, *map(ctypes.c_ulong, (1, 0, 0, 0))) == 0
    assert prctl(set_seccomp, ctypes.c_ulong(filter_mode), program) == 0


def resident_shared_mib(process: int | str) -> int:
    """Rounded, because the kernel's counters lag by some pages."""
    (kib,) = re.findall(r"RssShmem:\s*(\d+)", Path(f"/proc/{process}/status").read_text())
    return round(int(kib) / 1024)


def main() -> None:
    refuse_what_is_newer()
    with pytest.raises(OSError, match="Invalid argument"):
        mmap.mmap(-1, mmap.PAGESIZE).madvise(MADV_POPULATE_WRITE)
    with holdfast.local(arena_mib=ARENA_MIB, flash_mib=256) as local:
        assert resident_shared_mib(local.data_nodes[0].pid) > ARENA_MIB * 0.9
        with local.connect(transport="shm", timeouts=PATIENT) as cluster:
            blocks = Blocks(cluster, 8)
            with blocks.space.allocate(ARENA_MIB << 20):
                assert resident_shared_mib("self") > ARENA_MIB * 0.9
            assert blocks.put() == blocks.found() == 8


if __name__ == "__main__":
    main()
