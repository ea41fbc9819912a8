"""One of the processes that share a gateway's port, and its supervisor's handle of it."""

from __future__ import annotations

import ctypes
import multiprocessing
import os
import signal
import socket
import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from multiprocessing.connection import Connection
from threading import Lock

from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.gateway import Gateway
from holdfast_gateways.runtime.metrics import MetricsEndpoint, Values
from holdfast_kvstore.errors import HoldfastError, from_wire, to_wire

Create = Callable[[GatewayConfig], Gateway]
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)
_REPORT, _STOP = b"report", b"stop"
_SCRAPE_S = 5.0
_TRANSFER_S = 5
_KILL_S = 5.0
_PR_SET_PDEATHSIG = 1


class Worker:
    """Forks a worker process, which reports once it serves, and then after each `ask`.

    Args:
        create: Returns the gateway.
        config: The argument of `create`.
        others: The workers that exist, whose channels the new process must not keep open.
        is_first: Whether this worker announces the gateway and serves the metrics.
    """

    def __init__(
        self, create: Create, config: GatewayConfig, others: Sequence[Worker], *, is_first: bool
    ) -> None:
        (self._channel, theirs), (self.scrapes, their_scrapes) = _pipe(), _pipe()
        if not is_first:
            config = replace(config, metrics=MetricsEndpoint(), is_listed=False)
        self.process = multiprocessing.get_context("fork").Process(
            target=_work, args=(create, config, theirs, their_scrapes, [*others, self])
        )
        self.process.start()
        theirs.close()
        their_scrapes.close()
        self.name = ""
        self.values: Values = {}
        self.silent_checks = 0
        self._is_asked = True

    def ask(self) -> None:
        """Asks for the metrics, unless a reply is outstanding."""
        if not self._is_asked:
            self._is_asked = True
            self._send(_REPORT)

    def wait_for_reply(self, timeout_s: float) -> bool:
        """Waits for the worker's reply, and returns False on a timeout. Raises the worker's
        start-up error, if it had one."""
        with suppress(EOFError, OSError):
            if self._is_asked and self._channel.poll(timeout_s):
                self.name, self.values, failure = self._channel.recv()
                self._is_asked, self.silent_checks = False, 0
                if failure is not None:
                    raise from_wire(*failure)
        return not self._is_asked

    def answer_scrape(self, values: list[Values]) -> None:
        """Sends the other workers' metrics in response to a request on `scrapes`."""
        with suppress(EOFError, OSError):
            self.scrapes.recv_bytes()
            self.scrapes.send(values)

    def ask_to_stop(self) -> None:
        self._send(_STOP)

    def kill(self) -> None:
        self.process.kill()
        self.process.join(_KILL_S)
        self.close()

    def close(self) -> None:
        self._channel.close()
        self.scrapes.close()

    def _send(self, order: bytes) -> None:
        with suppress(OSError):  # The worker has ended.
            self._channel.send_bytes(order)


def _pipe() -> tuple[Connection, Connection]:
    """Returns both ends of a channel. The supervisor's end, which is the first, has a timeout,
    because a worker may hang in the middle of a message."""
    ours, theirs = socket.socketpair()
    for option in (socket.SO_RCVTIMEO, socket.SO_SNDTIMEO):
        ours.setsockopt(socket.SOL_SOCKET, option, struct.pack("ll", _TRANSFER_S, 0))
    return Connection(ours.detach()), Connection(theirs.detach())


def _work(
    create: Create,
    config: GatewayConfig,
    channel: Connection,
    scrapes: Connection,
    workers: Sequence[Worker],
) -> None:
    for worker in workers:
        worker.close()
    # Die with the supervisor. A hung worker would not notice its exit, and would keep the port.
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
    signal.set_wakeup_fd(-1)
    for number in STOP_SIGNALS:  # The supervisor gets them too, and passes them on.
        signal.signal(number, signal.SIG_IGN)
    with suppress(EOFError, ConnectionError):  # The supervisor has been killed.
        try:
            gateway = create(config)
            gateway.metrics.other_workers = partial(_values_of_others, scrapes, Lock())
            gateway.start()
        except HoldfastError as error:
            channel.send(("", {}, to_wire(error)))
            os._exit(1)
        channel.send((gateway.name, gateway.metrics.values(), None))
        while channel.recv_bytes() == _REPORT:
            while not gateway.responds(_SCRAPE_S) and not channel.poll():
                pass  # Withhold the reply. The supervisor replaces a worker that hangs too long.
            channel.send((gateway.name, gateway.metrics.values(), None))
        gateway.stop()
    os._exit(0)


def _values_of_others(scrapes: Connection, lock: Lock) -> list[Values]:
    with lock:
        while scrapes.poll():  # Discard late replies to earlier scrapes.
            scrapes.recv()
        scrapes.send_bytes(_REPORT)
        if not scrapes.poll(_SCRAPE_S):
            raise TimeoutError("the gateway's supervisor has not responded")
        values: list[Values] = scrapes.recv()
        return values
