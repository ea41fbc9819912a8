"""Prepares and measures a gateway's processes, above all those that run tenants' work."""

from __future__ import annotations

import ctypes
import mmap
import multiprocessing
import os
import resource
import signal
import sys
from contextlib import suppress
from multiprocessing import forkserver
from multiprocessing.connection import wait
from pathlib import Path
from threading import Thread

from holdfast_kvstore.runtime.logs import configure_logging

PROCESSES = multiprocessing.get_context("forkserver")
"""It makes a worker in milliseconds, which shares the libraries with the others."""
PRELOADED: list[str] = []
"""The modules of the fork server. A gateway adds its workers' module when it is imported."""
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8


def keep_freed_memory() -> None:
    """Makes glibc reuse buffers of some MiB. Call it before threads are started.

    By default it returns them to the kernel, which then clears and maps each page again for the
    next request. That costs more than copying the data. Other C libraries are left as they are.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_M_ARENA_MAX, 1)  # Under the interpreter's lock, threads hardly compete for it.
        mallopt(_M_MMAP_THRESHOLD, 32 << 20)
        mallopt(_M_TRIM_THRESHOLD, 256 << 20)


def start_fork_server() -> None:
    """Starts the fork server, which loads the libraries in the background."""
    # A new process imports the main module again, which may be the `holdfast` command.
    command = [name for name in ["holdfast_cli"] if name in sys.modules]
    PROCESSES.set_forkserver_preload([*PRELOADED, *command])
    forkserver.ensure_running()


def become_worker() -> None:
    """Prepares a process that a gateway has started with `multiprocessing`, and may kill."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Calls get the gateway's grace period.
    Thread(target=_end_with_gateway, daemon=True).start()
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # A dump would hold keys and data.
    configure_logging()


def _end_with_gateway() -> None:
    gateway = multiprocessing.parent_process()
    assert gateway is not None
    wait([gateway.sentinel])
    os._exit(0)


def private_memory_bytes(pid: int | None) -> int:
    """Returns a process's memory, without libraries and what it shares with data nodes."""
    try:
        _, resident, shared, *_ = Path(f"/proc/{pid}/statm").read_text().split()
    except (OSError, ValueError):
        return 0
    return (int(resident) - int(shared)) * mmap.PAGESIZE
