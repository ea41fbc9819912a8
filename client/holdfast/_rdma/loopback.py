"""A queue pair connected to itself, through which a NIC accesses memory without a data node."""

from __future__ import annotations

import contextlib
import select
import time
from collections.abc import Iterator

from holdfast._rdma import verbs as v
from holdfast._rdma.device import Device
from holdfast._rdma.port_map import all_ports_of
from holdfast._rdma.queue_pair import MESSAGE_BYTES, Port, QueuePair
from holdfast.errors import DeadlineExceeded, Unavailable, Unsupported
from holdfast_native import rdma_ports

TRANSFER_BYTES_MAX = MESSAGE_BYTES
_DEADLINE_S = 20.0
"""The timeout of one transfer. A NIC's own retries end within half of this time."""


class Loopback(QueuePair):
    """Reads and writes up to 16 KiB of this process's registered memory, as a data node would.

    Both methods raise Unavailable if the transfer fails, and DeadlineExceeded if it times out.
    """

    def read(self, address: int, key: int, nbytes: int) -> bytes:
        self._memory[:nbytes] = bytes(nbytes)
        self._transfer(v.WR_READ, address, key, nbytes)
        return self._memory[:nbytes]

    def write(self, address: int, key: int, data: bytes) -> None:
        self._memory[: len(data)] = data
        self._transfer(v.WR_WRITE, address, key, len(data))

    def _transfer(self, operation: int, address: int, key: int, nbytes: int) -> None:
        piece = self._piece(0)
        piece.length = nbytes
        request = self._verbs.wr.SendWR(
            opcode=operation, num_sge=1, sg=[piece], send_flags=v.SEND_SIGNALED
        )
        with contextlib.closing(piece), contextlib.closing(request):
            request.set_wr_rdma(key, address)
            self._pair.post_send(request)
        poller = select.poll()
        poller.register(self.device.descriptor, select.POLLIN)
        until = time.monotonic() + _DEADLINE_S
        while not (ended := self.device.take()):
            if not poller.poll(max(0.0, until - time.monotonic()) * 1000):
                raise DeadlineExceeded(f"an RDMA transfer did not complete within {_DEADLINE_S} s")
        if ended[0].status:
            raise Unavailable(f"an RDMA transfer failed (status {ended[0].status})")


def usable_ports(rdma_device: str = "") -> list[Port]:
    """Returns the ports that `rdma_device` (see `connect`) selects. Raises Unsupported if none."""
    v.find_verbs(required=True)
    ports = rdma_ports(all_ports_of(rdma_device))
    if not ports:
        raise Unsupported("no RDMA port of this machine has an address: see `holdfast doctor`")
    return ports


@contextlib.contextmanager
def loopback(verbs: v.Verbs, port: Port) -> Iterator[Loopback]:
    """Yields a connected loopback queue pair on `port`. Raises pyverbs errors."""
    with (
        contextlib.closing(Device(verbs, port[0], 0)) as device,
        contextlib.closing(Loopback(verbs, device, port)) as pair,
    ):
        pair.connect(pair.open(_DEADLINE_S))
        yield pair
