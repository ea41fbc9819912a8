"""Installs the peers into `build/peers`, and the Debian packages that they need."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from bench.peers.folders import PEERS
from ops.soft_roce.packages import download, install_missing

HERE = Path(__file__).resolve().parent

# redis-tools holds the server's program too and, unlike redis-server, starts no service.
DEBIAN_PACKAGES = (
    *("gcc", "libibverbs-dev", "libnghttp2-dev"),
    *("libnuma1", "librdmacm1", "redis-tools"),
)
GCC = ("gcc", "-std=gnu23", "-O2")
TIMEOUT_S = 900
PYTHON_VERSION = "3.11"
"""InfiniStore has no build for the project's own version."""


def main() -> None:
    """Installs everything; running it again is harmless."""
    install_missing(DEBIAN_PACKAGES, print)
    uv = (sys.executable, "-m", "uv", "--quiet")
    _run(*uv, "venv", "--allow-existing", "--python", PYTHON_VERSION, PEERS)
    _run(*uv, "pip", "sync", "--python", PEERS, "--require-hashes", HERE / "requirements.lock")
    _run(*GCC, "-shared", "-fPIC", "-o", PEERS / "verbs_stub.so", HERE / "kv/verbs_stub.c")
    server = PEERS / "bin" / "redis-server"
    server.unlink(missing_ok=True)
    # The program chooses its role by the name under which it is started.
    server.symlink_to(shutil.which("redis-server") or "/usr/bin/redis-check-rdb")
    install_etcd()


def install_etcd() -> None:
    """Unpacks Debian's etcd, whose installation would start a service, and builds its client."""
    with tempfile.TemporaryDirectory() as folder:
        _run("dpkg-deb", "--extract", download("etcd-server", Path(folder)), folder)
        shutil.copy(Path(folder, "usr/bin/etcd"), PEERS / "bin")
    _run(*GCC, "-o", PEERS / "bin/etcd_load", HERE / "volumes/etcd_load.c", "-lnghttp2")


def _run(*command: str | Path) -> None:
    subprocess.run(command, check=True, timeout=TIMEOUT_S)


if __name__ == "__main__":
    main()
