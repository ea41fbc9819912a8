"""Slices that are allocated ahead, so that a run of small writes takes one round trip each.

Each commit of small writes requests as many spare slices as the writes have used. So the stock
grows to the number of concurrent writes. Unused spare slices are garbage-collected.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Sequence
from threading import Lock
from typing import NamedTuple

from holdfast_proto import namespace_pb2 as ns

SPARE_BYTES_MAX = 256 << 10
"""The largest write that uses spares. Larger ones allocate, and can be refused before upload."""
_RUN_S = 0.25
"""A small write requests spare slices only if it follows the previous one within this time."""
_STOCK_MAX = 1024


class Shape(NamedTuple):
    """The properties that a spare slice must have to fit a write."""

    volume: int
    size_class: int
    chunks: int


class Spare(NamedTuple):
    """One preallocated slice."""

    secret: bytes
    allocated_at_s: float
    spaces: Sequence[int]
    """See `SliceLease.place`."""


class Spares:
    """The spare slices of one client. Thread-safe."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._stock: dict[Shape, deque[Spare]] = defaultdict(deque)
        """The spare slices of each shape, oldest first."""
        self._used_at_s = float("-inf")

    def take(self, shape: Shape, oldest_s: float) -> Spare | None:
        """Returns a slice that was allocated after `oldest_s`, or None."""
        with self._lock:
            stock = self._stock.get(shape)
            while stock:
                if (spare := stock.popleft()).allocated_at_s > oldest_s:
                    return spare
        return None

    def is_run(self, began_s: float, now_s: float) -> bool:
        """Notes a small write, and returns whether it closely follows another."""
        is_close, self._used_at_s = began_s - self._used_at_s < _RUN_S, now_s
        return is_close

    def note_end(self, now_s: float) -> None:
        """Records the end of a small write, so that a slow commit does not count as a pause."""
        self._used_at_s = now_s

    def add(self, shapes: Sequence[Shape], result: ns.OperationResult, since_s: float) -> None:
        with self._lock:
            if len(self._stock) > _STOCK_MAX:
                self._stock.clear()
            for shape, secret in zip(shapes, result.slices, strict=True):
                if len(stock := self._stock[shape]) < _STOCK_MAX:
                    stock.append(Spare(secret, since_s, tuple(result.spaces)))

    def clear(self) -> None:
        with self._lock:
            self._stock.clear()


def refill(shapes: Sequence[Shape], like: ns.WriteOperation) -> ns.WriteOperation:
    """Returns the request for spare slices. Access is checked against the path of `like`."""
    request = ns.WriteOperation(
        kind=ns.WriteOperation.ALLOCATE, volume=like.volume, path=like.path, as_object=True
    )
    request.takes_spaces = True
    for shape in shapes:
        request.shapes.add(size_class=shape.size_class, chunks=shape.chunks)
    return request
