"""Data nodes on old kernels, and on file systems and drives that lack something."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.privileges import lacking, require_namespaces, require_root

pytestmark = pytest.mark.process
STORE_A_FILE = """
import sys, holdfast
from tests.support.patience import PATIENT
with holdfast.local(arena_mib=32, flash_mib=64, directory=sys.argv[1]) as local:
    with local.connect(timeouts=PATIENT) as cluster:
        volume = cluster.volume("v", create=True)
        volume.put("a", bytes(range(256)) * 4096)
        assert volume.get("a") == bytes(range(256)) * 4096
"""
RING_OF_5_10 = r"""
long syscall(long number, long a, unsigned *b, long c, long d, long e, long f) {
    long (*real)(long, ...) = dlsym(RTLD_NEXT, "syscall");
    if (number == SYS_io_uring_enter && (unsigned)d & ~7) return errno = EINVAL, -1;
    long result = real(number, a, b, c, d, e, f);
    if (number == SYS_io_uring_setup && result >= 0) b[5] &= 0x7f;
    return result;
}
"""
"""It announces no IORING_FEAT_EXT_ARG, and refuses the flag that belongs to that."""
SEALS_OF_5_0 = r"""
int fcntl64(int file, int command, long argument) {
    int (*real)(int, int, ...) = dlsym(RTLD_NEXT, "fcntl64");
    if (command == 1033 && argument & 16) return errno = EINVAL, -1;
    return real(file, command, argument);
}
int fcntl(int file, int command, long argument) { return fcntl64(file, command, argument); }
"""
"""F_ADD_SEALS refuses F_SEAL_FUTURE_WRITE."""
_HEADERS = "#define _GNU_SOURCE\n#include <dlfcn.h>\n#include <errno.h>\n#include <sys/syscall.h>\n"


def error_of_cluster(directory: Path, *wrapper: str) -> str:
    """Stores a file in a new cluster. Returns what it printed if it failed, or else ""."""
    command = (*wrapper, sys.executable, "-c", STORE_A_FILE, str(directory))
    ended = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True)
    return ended.stderr if ended.returncode else ""


def error_with_library(folder: Path, source: str) -> str:
    library = folder / "kernel.so"
    build = ("cc", "-shared", "-fPIC", "-xc", "-", "-o", str(library), "-ldl")
    subprocess.run(build, input=_HEADERS + source, text=True, check=True)
    return error_of_cluster(folder / "cluster", "env", f"LD_PRELOAD={library}")


def error_on_file_system(folder: Path, device: str, *options: str) -> str:
    require_namespaces("--mount")
    subprocess.run(("mke2fs", "-q", *options, device), check=True, input=b"y\n")
    (point := folder / "mount").mkdir()
    mounting = ("unshare", "--mount", "sh", "-c", f'mount {device} {point} && exec "$@"', "sh")
    return error_of_cluster(point / "cluster", *mounting)


@contextlib.contextmanager
def drive(folder: Path, mebibytes: int, sector_bytes: int = 512) -> Iterator[str]:
    require_root("make a loop device")
    (image := folder / "image").touch()
    os.truncate(image, mebibytes << 20)
    command = ("losetup", "--find", "--show", f"--sector-size={sector_bytes}", str(image))
    made = subprocess.run(command, capture_output=True, text=True)
    if made.returncode:
        lacking(f"needs a loop device with sectors of {sector_bytes} bytes: {made.stderr}")
    try:
        yield made.stdout.strip()
    finally:
        subprocess.run(("losetup", "--detach", made.stdout.strip()), check=True)


def test_flash_works_with_the_io_uring_of_linux_5_10(tmp_path: Path) -> None:
    assert error_with_library(tmp_path, RING_OF_5_10) == ""


@pytest.mark.full
def test_a_kernel_without_write_seals_is_refused_as_too_old(tmp_path: Path) -> None:
    assert "upgrade to Linux 5.10 or newer" in error_with_library(tmp_path, SEALS_OF_5_0)


@pytest.mark.full
def test_flash_works_on_a_file_system_without_fallocate(tmp_path: Path) -> None:
    with drive(tmp_path, 4096) as device:
        assert error_on_file_system(tmp_path, device, "-t", "ext2") == ""


@pytest.mark.full
def test_a_file_system_without_fallocate_must_have_the_room(tmp_path: Path) -> None:
    with drive(tmp_path, 60) as device:
        assert "not enough disk space" in error_on_file_system(tmp_path, device, "-t", "ext2")


@pytest.mark.full
def test_a_file_on_a_drive_with_large_sectors_is_refused_for_that(tmp_path: Path) -> None:
    with drive(tmp_path, 4096, 16384) as device:
        error = error_on_file_system(tmp_path, device, "-F", "-t", "ext4", "-b", "16384")
    assert "logical sectors of 16384 bytes" in error


def test_a_drive_with_large_sectors_is_refused_for_that(tmp_path: Path) -> None:
    with drive(tmp_path, 128, 16384) as device:
        (folder := tmp_path / "cluster" / "data-1").mkdir(parents=True)
        (folder / "flash").symlink_to(device)
        assert "logical sectors of 16384 bytes" in error_of_cluster(folder.parent)
