"""Starts outside servers for tests and benchmarks. It uses only the standard library."""

from __future__ import annotations

import ctypes
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import IO

START_TIMEOUT_S = 120.0
HUGE_PAGES = {"GLIBC_TUNABLES": "glibc.malloc.hugetlb=1", "MALLOC_CONF": "thp:always"}
"""Holdfast's arena is in huge pages, so the peers' heaps get them too (glibc and jemalloc)."""
_PR_SET_PDEATHSIG = 1


def free_port() -> int:
    """Returns a loopback port that nothing listens on."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def is_listening(*ports: int) -> bool:
    """Returns whether every one of these loopback ports accepts a connection."""
    for port in ports:
        with socket.socket() as probe:
            probe.settimeout(1.0)
            if probe.connect_ex(("127.0.0.1", port)):
                return False
    return True


def start_server(
    command: Sequence[object],
    is_ready: Callable[[], bool],
    environment: Mapping[str, str] = {},
    log: IO[bytes] | None = None,
) -> subprocess.Popen[bytes]:
    """Starts a server that is killed when this process ends, and waits until it is ready."""
    process = subprocess.Popen(
        [str(word) for word in command],
        stdin=subprocess.DEVNULL,
        stdout=log,
        stderr=log,
        env={**os.environ, **HUGE_PAGES, **environment},
        preexec_fn=partial(ctypes.CDLL(None).prctl, _PR_SET_PDEATHSIG, int(signal.SIGKILL)),  # noqa: PLW1509
    )
    deadline = time.monotonic() + START_TIMEOUT_S
    while not is_ready():
        if process.poll() is not None:
            raise RuntimeError(f"{command[0]} exited with status {process.returncode}")
        if time.monotonic() > deadline:
            raise RuntimeError(f"{command[0]} was not ready after {START_TIMEOUT_S:g} s")
        with suppress(subprocess.TimeoutExpired):
            process.wait(0.05)
    return process
