"""How fast one raw TCP stream over loopback is just now."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import numpy as np

from bench import native
from bench.batches import fastest_stream
from bench.bed import MIB
from bench.raw_peer import raw_peer

_SET_BYTES = 512 * MIB
_SAMPLE_BYTES = 512 * MIB


class Wire:
    """A blocking sender and receiver, with the settings that were fastest at the start."""

    def __init__(self, address: str) -> None:
        """address: of the peer process."""
        memory = np.empty(64 * MIB, np.uint8)
        self._seconds = fastest_stream(native.RawProbe(address).receive, memory.data, _SAMPLE_BYTES)

    @classmethod
    @contextmanager
    def start(cls) -> Iterator[Wire]:
        """With a peer of its own, which ends on leaving."""
        with raw_peer(_SET_BYTES) as peer:
            yield cls(peer.address)

    def bytes_per_s(self) -> float:
        """One measurement of 512 MiB."""
        return _SAMPLE_BYTES / self._seconds()
