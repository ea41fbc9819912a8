"""Runs a gateway until a signal stops it, as one process or as several that share its port.

The first process forks the others before it has threads. It serves like them, and also announces
the gateway and serves the metrics of all. If one process ends, they all do, so that whatever
supervises the gateway sees the failure.
"""

from __future__ import annotations

import gc
import multiprocessing
import os
import resource
import signal
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from multiprocessing.connection import Connection, wait
from pathlib import Path
from threading import Lock

import structlog

from holdfast.errors import Unavailable
from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.gateway import Gateway
from holdfast_gateways.runtime.metrics import MetricsEndpoint, Values
from holdfast_kvstore.runtime.logs import configure_logging
from holdfast_kvstore.settings.addresses import split_address

Create = Callable[[GatewayConfig], Gateway]
_START, _REPORT, _STOP = b"start", b"report", b"stop"
_GC_ALLOCATIONS = 10_000
_START_S = 120.0
_REPORT_S = 1.0
_EXIT_S = 30.0
"""How long a worker may take to stop, beyond the grace period."""
_STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)
_LOG = structlog.get_logger("gateway")


def serve(create: Create, config: GatewayConfig, ready_path: Path | None = None) -> None:
    """Serves until SIGTERM or SIGINT, and logs JSON lines to standard error.

    Args:
        create: Returns the gateway. Each process calls it.
        config: What `create` is given.
        ready_path: A file to which the process id is written once all processes serve.
    """
    configure_logging()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)  # The soft limit is often 1,024.
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    # Modules are never garbage, and most of a request's objects are freed without a collection.
    gc.freeze()
    gc.set_threshold(_GC_ALLOCATIONS)
    with ExitStack() as running:
        if config.workers > 1:
            address = running.enter_context(_reserved(config.listener.address))
            config = replace(config, listener=replace(config.listener, address=address))
        workers = [_Worker(create, config) for _ in range(config.workers - 1)]
        for worker in workers:
            running.callback(worker.join, config.grace_s + _EXIT_S)
        # A signal may be delivered to any thread, and the pipe wakes this one.
        signals, writable = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        signal.set_wakeup_fd(writable)
        for number in _STOP_SIGNALS:
            signal.signal(number, lambda *_: None)
        # All processes have their grace period at the same time.
        stop_gateway = running.enter_context(ExitStack())
        for worker in workers:
            running.callback(worker.send, _STOP)
        gateway = create(config)
        gateway.metrics.other_workers = lambda: [worker.report() for worker in workers]
        address = gateway.start()
        stop_gateway.callback(gateway.stop)
        for worker in workers:
            worker.ask(_START, 0)
        if not all(worker.ask(_START, _START_S) for worker in workers if not worker.values):
            raise Unavailable("a worker process of the gateway has not started: see the log")
        _LOG.info("serving", gateway=gateway.name, listen=address, workers=config.workers)
        if ready_path is not None:
            ready_path.write_text(f"{os.getpid()}\n")
        if signals not in wait([signals, *(worker.process.sentinel for worker in workers)]):
            raise Unavailable(f"a worker process of the {gateway.name} gateway has ended")
        _LOG.info("stopping", gateway=gateway.name)


@contextmanager
def _reserved(address: str) -> Iterator[str]:
    """Yields the address with its port. Workers would otherwise join another gateway's port."""
    host, port = split_address(address)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family) as reserving, socket.socket(socket.AF_UNIX) as claim:
        reserving.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            reserving.bind((host, port))
            # This name also keeps out a gateway that starts at the same time, and is not listening.
            claim.bind(f"\0holdfast-gateway {reserving.getsockname()[:2]}")
        except OSError as error:
            raise Unavailable(f"cannot listen on {address}: {error.strerror}") from None
        yield f"{address.rpartition(':')[0]}:{reserving.getsockname()[1]}"


class _Worker:
    """The first process's handle of a further one."""

    def __init__(self, create: Create, config: GatewayConfig) -> None:
        self._channel, theirs = multiprocessing.Pipe()
        own = replace(config, metrics=MetricsEndpoint(), is_listed=False)
        self.process = multiprocessing.get_context("fork").Process(
            target=self._work, args=(create, own, theirs)
        )
        self.process.start()
        theirs.close()
        self._lock = Lock()
        self.values: Values = {}
        """Its metrics, as of its last response. They are empty until it serves."""
        self._is_asked = False

    def report(self) -> Values:
        """Returns the worker's metrics, or its previous ones if it is slow to respond."""
        if self.values:
            self.ask(_REPORT, _REPORT_S)
        return self.values

    def send(self, order: bytes) -> None:
        with suppress(OSError):  # The worker has ended.
            self._channel.send_bytes(order)

    def join(self, timeout_s: float) -> None:
        self.process.join(timeout_s)
        if self.process.is_alive():
            _LOG.warning("killed a worker that did not stop", pid=self.process.pid)
            self.process.kill()

    def ask(self, order: bytes, timeout_s: float) -> bool:
        """Sends an order unless one is outstanding. Returns whether the worker has responded."""
        with self._lock, suppress(EOFError, OSError):
            if not self._is_asked:
                self._is_asked = True
                self.send(order)
            if self._channel.poll(timeout_s):
                self.values, self._is_asked = self._channel.recv(), False
        return not self._is_asked

    def _work(self, create: Create, config: GatewayConfig, channel: Connection) -> None:
        self._channel.close()
        for number in _STOP_SIGNALS:  # The first process gets them too, and passes them on.
            signal.signal(number, signal.SIG_IGN)
        with suppress(EOFError, ConnectionError):  # The first process has been killed.
            if channel.recv_bytes() == _START:
                gateway = create(config)
                gateway.start()
                channel.send(gateway.metrics.values())
                while channel.recv_bytes() == _REPORT:
                    channel.send(gateway.metrics.values())
                gateway.stop()
        os._exit(0)
