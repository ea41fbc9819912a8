"""Runs a gateway until a signal stops it, as one process or as several that share its port.

Several workers run under a supervisor process, which replaces any that hangs. It serves no requests
and has no threads, so it can fork safely. The first worker also announces the gateway, and serves
the metrics of all. If one worker exits by itself, they all do, so that the service manager notices.
"""

from __future__ import annotations

import gc
import os
import signal
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from multiprocessing.connection import wait
from pathlib import Path

import structlog

from holdfast.errors import Unavailable
from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.worker import STOP_SIGNALS, Create, Worker
from holdfast_kvstore.runtime.files import raise_descriptor_limit
from holdfast_kvstore.runtime.logs import configure_logging
from holdfast_kvstore.settings.addresses import split_address

_GC_ALLOCATIONS = 10_000
_START_S = 120.0
_REPORT_S = 1.0
_CHECK_S = 1.0
_SILENT_CHECKS_MAX = 20
"""A worker is replaced after this many missed checks. Counting checks instead of seconds keeps a
pause of the whole host from looking like a hung worker."""
_EXIT_S = 30.0
"""How long a worker may take to stop, beyond the grace period."""
_LOG = structlog.get_logger("gateway")


def serve(create: Create, config: GatewayConfig, ready_path: Path | None = None) -> None:
    """Serves until SIGTERM or SIGINT, and logs JSON lines to standard error.

    Args:
        create: Returns the gateway. Each worker calls it.
        config: What `create` is given.
        ready_path: A file to which the process id is written once all workers serve.
    """
    configure_logging()
    raise_descriptor_limit()  # The soft limit is often 1,024.
    # Collect rarely: modules are never garbage, and reference counting frees most objects.
    gc.freeze()
    gc.set_threshold(_GC_ALLOCATIONS)
    # A signal may be delivered to any thread, and the pipe wakes this one.
    signals, writable = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
    signal.set_wakeup_fd(writable)
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: None)
    with ExitStack() as running:
        supervisor = None
        if config.workers > 1:
            address = running.enter_context(_reserved(config.listener.address))
            config = replace(config, listener=replace(config.listener, address=address))
            supervisor = _Supervisor(create, config)
            running.callback(supervisor.stop)
            name = supervisor.start()
        else:
            gateway = create(config)
            name, address = gateway.name, gateway.start()
            running.callback(gateway.stop)
        _LOG.info("serving", gateway=name, listen=address, workers=config.workers)
        if ready_path is not None:
            ready_path.write_text(f"{os.getpid()}\n")
        if supervisor is None:
            wait([signals])
        else:
            supervisor.run(signals)
        _LOG.info("stopping", gateway=name)


@contextmanager
def _reserved(address: str) -> Iterator[str]:
    """Reserves a port, and yields the address. Workers listen with SO_REUSEPORT, so they could
    otherwise share the port with another gateway by accident."""
    host, port = split_address(address)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family) as reserving, socket.socket(socket.AF_UNIX) as claim:
        reserving.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            reserving.bind((host, port))
            # The bind above succeeds if another gateway has reserved the port but does not listen
            # yet. Binding this abstract socket fails in that case too.
            claim.bind(f"\0holdfast-gateway {reserving.getsockname()[:2]}")
        except OSError as error:
            raise Unavailable(f"cannot listen on {address}: {error.strerror}") from None
        yield f"{address.rpartition(':')[0]}:{reserving.getsockname()[1]}"


class _Supervisor:
    """Starts, checks and replaces the workers, and passes their metrics to the first one."""

    def __init__(self, create: Create, config: GatewayConfig) -> None:
        self._create, self._config = create, config
        self._workers: list[Worker] = []

    def start(self) -> str:
        """Starts all workers and returns the gateway's name. Raises a worker's start-up error."""
        # The first one starts alone, so that a wrong option is reported once.
        for count in (1, self._config.workers):
            while len(self._workers) < count:
                self._workers.append(self._fork(len(self._workers)))
            if not all(worker.wait_for_reply(_START_S) for worker in self._workers):
                raise Unavailable("a worker process of the gateway has not started: see the log")
        return self._workers[0].name

    def run(self, signals: int) -> None:
        """Returns once `signals` is readable. Raises Unavailable if a worker has ended."""
        name, check_at_s = self._workers[0].name, time.monotonic() + _CHECK_S
        while True:
            ends = [worker.process.sentinel for worker in self._workers]
            scrapes = self._workers[0].scrapes
            ready = wait([signals, scrapes, *ends], max(0, check_at_s - time.monotonic()))
            if signals in ready:
                return
            if any(end in ready for end in ends):
                self._workers[[end in ready for end in ends].index(True)].wait_for_reply(0)
                raise Unavailable(f"a worker process of the {name} gateway has ended")
            if scrapes in ready:
                self._answer_scrape()
            if time.monotonic() >= check_at_s:
                self._check()
                check_at_s = time.monotonic() + _CHECK_S

    def stop(self) -> None:
        """Stops all workers in parallel, and kills those that do not exit in time."""
        for worker in self._workers:
            worker.ask_to_stop()
        end_s = time.monotonic() + self._config.grace_s + _EXIT_S
        for worker in self._workers:
            worker.process.join(max(0, end_s - time.monotonic()))
            if worker.process.is_alive():
                _LOG.warning("killed a worker that did not stop", pid=worker.process.pid)
                worker.kill()

    def _fork(self, index: int) -> Worker:
        return Worker(self._create, self._config, self._workers, is_first=not index)

    def _answer_scrape(self) -> None:
        """Sends the other workers' metrics to the first worker. If a worker is slow to reply, its
        previous values are sent."""
        first, *others = self._workers
        end_s = time.monotonic() + _REPORT_S
        for worker in others:
            worker.wait_for_reply(0)
            worker.ask()
        for worker in others:
            worker.wait_for_reply(max(0, end_s - time.monotonic()))
        first.answer_scrape([worker.values for worker in others])

    def _check(self) -> None:
        for index, worker in enumerate(self._workers):
            if worker.wait_for_reply(0):
                worker.ask()
                continue
            worker.silent_checks += 1
            if worker.silent_checks > (_SILENT_CHECKS_MAX if worker.name else _START_S / _CHECK_S):
                _LOG.error("replacing a worker that hangs", pid=worker.process.pid)
                worker.kill()
                self._workers[index] = self._fork(index)
