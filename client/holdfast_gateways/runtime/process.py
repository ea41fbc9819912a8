"""Runs a gateway as the job of a process, until a signal stops it."""

from __future__ import annotations

import mmap
import multiprocessing
import os
import resource
import signal
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from multiprocessing import forkserver
from multiprocessing.connection import wait
from pathlib import Path
from threading import Thread
from typing import Protocol

import structlog

from holdfast_gateways.runtime.announcer import Announcer
from holdfast_gateways.runtime.config import Upstream
from holdfast_kvstore.runtime.logs import configure_logging

PROCESSES = multiprocessing.get_context("forkserver")
"""It makes a worker in milliseconds, which shares the libraries with the others."""
PRELOADED: list[str] = []
"""The modules of the fork server. A gateway adds its workers' module when it is imported."""
_LOG = structlog.get_logger("gateway")


class Gateway(Protocol):
    """A server of one protocol."""

    def start(self) -> str:
        """Starts to serve, and returns the `host:port` at which it listens."""

    def stop(self) -> None:
        """Refuses new calls, and returns when those in progress have ended or were cancelled."""


def run(
    name: str,
    create: Callable[[], Gateway],
    ready_path: Path | None = None,
    upstream: Upstream | None = None,
    has_tls: bool = False,
) -> None:
    """Serves until SIGTERM or SIGINT, and logs JSON lines to standard error.

    Args:
        name: The gateway's name in the log.
        create: Returns the gateway.
        ready_path: A file to which the process id is written once the gateway serves.
        upstream: The cluster in which to list the gateway, unless the gateway lists itself.
        has_tls: Whether the gateway serves TLS.
    """
    configure_logging()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)  # The soft limit is often 1,024.
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    # A signal may be delivered to any thread, and the pipe wakes this one.
    readable, writable = os.pipe2(os.O_CLOEXEC)
    os.set_blocking(writable, False)
    signal.set_wakeup_fd(writable)
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: None)
    gateway = create()
    address = gateway.start()
    with ExitStack() as running:
        running.callback(gateway.stop)
        if upstream is not None and upstream.token is not None:
            announcer = Announcer(name, upstream, address, has_tls)
            announcer.start()
            running.callback(announcer.stop)
        _LOG.info("serving", gateway=name, listen=address)
        if ready_path is not None:
            ready_path.write_text(f"{os.getpid()}\n")
        os.read(readable, 1)
        _LOG.info("stopping", gateway=name)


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
