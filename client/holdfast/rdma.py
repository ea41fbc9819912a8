"""Self-tests of this machine's RDMA devices, which need no cluster."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager

from holdfast._rdma.device import Device
from holdfast._rdma.loopback import Loopback, loopback, usable_ports
from holdfast._rdma.queue_pair import Port, QueuePair
from holdfast._rdma.verbs import load_verbs

__all__ = ["Loopback", "Port", "check_library", "check_queue_pair", "open_loopback", "usable_ports"]


def check_library() -> None:
    """Raises Unsupported, with installation advice, unless pyverbs can be loaded."""
    load_verbs()


def check_queue_pair(device: str) -> None:
    """Creates and destroys a queue pair on `device`. Raises Unsupported and pyverbs' errors."""
    verbs = load_verbs()
    with closing(Device(verbs, device, 0)) as opened:
        QueuePair(verbs, opened, (device, 1, 0, bytes(16))).close()


@contextmanager
def open_loopback(port: Port) -> Iterator[Loopback]:
    """Connects a queue pair on `port` to itself. Raises Unsupported and pyverbs' errors."""
    with loopback(load_verbs(), port) as pair:
        yield pair
