"""Cross-compiles the data node's crates for aarch64, and runs their tests under qemu-user.

The emulator reports 64 KiB pages, the largest that Arm kernels use. It shows that the code is
correct for this instruction set, but neither its speed nor its behaviour under Arm's weaker
memory ordering.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
from pathlib import Path

from ops.soft_roce.fault import RigError
from ops.soft_roce.packages import install_missing

ROOT = Path(__file__).resolve().parents[1]
TARGET = "aarch64-unknown-linux-gnu"
CRATES = ("checksum", "erasure", "flash", "node")
DEBIAN_PACKAGES = ("qemu-user", "gcc-aarch64-linux-gnu", "libc6-dev-arm64-cross")
LIMIT_S = 3600

NOT_EMULATED = (
    "conformance::on_a_file",
    "disks::uring",
    "files::with_uring",
    "races::appends_reads_and_deletes_at_the_same_time",
    "races::workers_check_and_encrypt_large_blocks_at_the_same_time",
    "tiers::blocks_go_from_the_arena_to_flash_and_back",
)
"""The tests that need io_uring, which qemu-user lacks."""
TOO_SLOW = ("capacity::",)
"""These fill a flash store many times over, which takes minutes each under emulation."""


def cargo_test(crates: list[str], test_arguments: list[str]) -> int:
    """Builds and runs the tests. Returns cargo's exit status."""
    variable = f"CARGO_TARGET_{TARGET.upper().replace('-', '_')}"
    environment = os.environ | {
        "CARGO_TARGET_DIR": str(ROOT / "build" / "aarch64"),
        f"{variable}_LINKER": "aarch64-linux-gnu-gcc",
        f"{variable}_RUNNER": "qemu-aarch64 -L /usr/aarch64-linux-gnu",
        "QEMU_PAGESIZE": str(64 << 10),
        # qemu never frees its records of a range of addresses, and each flash store reserves
        # gigabytes. Without a bounded address space, the flash tests take over 20 GB of memory.
        "QEMU_RESERVED_VA": "128G",
    }
    command = [
        *("cargo", "test", "--release", "--locked", "--no-fail-fast", "--target", TARGET),
        *("--lib", "--test", "*"),
        *(f"--package=holdfast-{crate}" for crate in crates),
        *("--", *test_arguments),
        *(f"--skip={name}" for name in (*NOT_EMULATED, *TOO_SLOW)),
    ]
    return subprocess.call(command, cwd=ROOT / "native", env=environment, timeout=LIMIT_S)


def main() -> int:
    """Installs the cross toolchain and the emulator if they are missing, and runs the tests."""
    parser = argparse.ArgumentParser(prog="python -m ops.aarch64", description=__doc__)
    parser.add_argument("--crates", nargs="+", default=list(CRATES), metavar="NAME")
    parser.add_argument("filters", nargs="*", help="run only tests whose names contain one")
    options = parser.parse_args()
    try:
        install_missing(DEBIAN_PACKAGES, print)
        subprocess.run(("rustup", "target", "add", TARGET), check=True, timeout=LIMIT_S)
    except (RigError, OSError, subprocess.SubprocessError) as error:
        print(f"cannot set up the aarch64 toolchain: {error}", file=sys.stderr)
        return 1
    return cargo_test(options.crates, options.filters)


if __name__ == "__main__":
    sys.exit(main())
