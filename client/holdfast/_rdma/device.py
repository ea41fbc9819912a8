"""One RDMA device of this machine: its memory registrations and what it has done."""

from __future__ import annotations

import contextlib
import os
from threading import Lock
from typing import Any

from holdfast._rdma.gpu_memory import register_gpu_memory
from holdfast._rdma.verbs import Verbs, borrow_domain, open_channel
from holdfast_native import RdmaRegistration

COMPLETIONS_MAX = 32_767
"""Entries of its completion queue, which all queue pairs share: 682 of them."""
_BATCH = 64
_opening = Lock()
"""Held while a channel's descriptor is looked for."""


def _free_lock_in_child() -> None:
    global _opening
    _opening = Lock()


os.register_at_fork(after_in_child=_free_lock_in_child)


class Device:
    """An opened device. Only the driver's thread calls it, but for registrations."""

    def __init__(self, verbs: Verbs, name: str, number: int) -> None:
        """Raises Unsupported, or what pyverbs raises, when it cannot be opened."""
        self.name = name
        self.number = number
        self.context = verbs.device.Context(name=name)
        attributes = self.context.query_device()
        self.reads_max = max(1, min(attributes.max_qp_rd_atom, attributes.max_qp_init_rd_atom, 16))
        self.domain = verbs.pd.PD(self.context)
        self._borrowed = borrow_domain(verbs, self.context, self.domain)
        with _opening:
            self._channel, self.descriptor = open_channel(verbs, self.context)
        self._completions_max = min(COMPLETIONS_MAX, attributes.max_cqe)
        self.completions = verbs.cq.CQ(self.context, self._completions_max, None, self._channel, 0)
        self._taken = 0
        self._reserved = 0
        self.completions.req_notify()

    def reserve(self, completions: int) -> bool:
        """Takes room for so many ends that nobody has looked at; False when there is none: ends
        beyond it would be lost."""
        if self._reserved + completions > self._completions_max:
            return False
        self._reserved += completions
        return True

    def give_back(self, completions: int) -> None:
        """Ends what `reserve` began."""
        self._reserved -= completions

    def register(self, address: int, nbytes: int, *, readonly: bool) -> RdmaRegistration:
        """Opens memory to data nodes; other threads run meanwhile. Raises OSError."""
        return self._borrowed.register(address, nbytes, readonly)

    def register_gpu_memory(
        self, address: int, nbytes: int, *, readonly: bool
    ) -> tuple[RdmaRegistration, str]:
        """The same for GPU memory, and also returns the mechanism. Raises Unsupported."""
        return register_gpu_memory(self._borrowed, address, nbytes, readonly=readonly)

    def take(self) -> list[Any]:
        """What has ended since the last call, after the descriptor became readable."""
        with contextlib.suppress(Exception):  # pyverbs' word for: there is no event any more
            while True:
                self._channel.get_cq_event(self.completions)
                self._taken += 1
        if self._taken:
            self.completions.ack_events(self._taken)
            self._taken = 0
        # Before the look: what ends after it makes the descriptor readable again.
        self.completions.req_notify()
        ended: list[Any] = []
        while True:
            count, entries = self.completions.poll(_BATCH)
            ended += entries
            if count < _BATCH:
                return ended

    def close(self) -> None:
        """Closes it; registrations that somebody holds go with it."""
        for part in (self._borrowed, self.completions, self._channel, self.domain, self.context):
            part.close()
