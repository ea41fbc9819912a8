"""Cuts data into slices, and slices into chunks."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from functools import partial

from holdfast._volumes.data.memory import Memory
from holdfast._volumes.data.transfer import Transfer
from holdfast._volumes.spares import SPARE_BYTES_MAX, Shape
from holdfast_kvstore.objects.slices import (
    CHUNK_BYTES,
    SLICE_CHUNKS_MAX,
    STANDARD_CLASSES,
    chunks_for,
    size_class_for,
    write_key,
)
from holdfast_proto import namespace_pb2 as ns


class Slicing:
    """The rules for cutting data into slices, in a volume with the first `classes` size classes."""

    def __init__(self, classes: int, redundancy: str) -> None:
        self._size_class = partial(size_class_for, classes=classes, redundancy=redundancy)
        self.largest_class = min(classes, STANDARD_CLASSES) - 1
        self.chunk_bytes = CHUNK_BYTES[self.largest_class]
        self.slice_bytes_max = SLICE_CHUNKS_MAX * self.chunk_bytes

    def piece_lengths(self, nbytes: int) -> list[int]:
        """Returns the length of each slice: slices of whole large chunks, then one for the rest."""
        whole = nbytes - nbytes % self.chunk_bytes
        lengths = [
            min(self.slice_bytes_max, whole - at) for at in range(0, whole, self.slice_bytes_max)
        ]
        return [*lengths, nbytes - whole] if nbytes > whole else lengths

    def spare_shape(self, volume: int, nbytes: int) -> Shape | None:
        """Returns the shape of a preallocated slice that fits `nbytes`, or None for large data."""
        if nbytes > min(SPARE_BYTES_MAX, self.chunk_bytes):
            return None
        size_class = self._size_class(nbytes)
        return Shape(volume, size_class, 1 << (chunks_for(nbytes, size_class) - 1).bit_length())

    def allocation(
        self, operation: ns.WriteOperation, lengths: list[int], size: int
    ) -> ns.WriteOperation:
        """Returns the request for the slices of `operation`, whose file has `size` bytes so far."""
        request = ns.WriteOperation(
            kind=ns.WriteOperation.ALLOCATE, volume=operation.volume, path=operation.path
        )
        if operation.kind == ns.WriteOperation.PUT:
            request.size, request.as_object = size, operation.as_object
            request.if_absent, request.if_match = operation.if_absent, operation.if_match
        for length in lengths:
            size_class = self._size_class(length)
            request.shapes.add(size_class=size_class, chunks=chunks_for(length, size_class))
        return request

    def put_pieces(
        self, transfer: Transfer, items: Sequence[tuple[Sequence[bytes], Memory]]
    ) -> None:
        """Starts the puts of each item's data, given the write secrets of its slices.

        A last slice that does not fill a large chunk is padded. The padded slices of all items are
        collected in one buffer for each size class.
        """
        padded: dict[int, tuple[list[bytes], bytearray]] = defaultdict(lambda: ([], bytearray()))
        for secrets, memory in items:
            offset = 0
            for secret, length in zip(secrets, self.piece_lengths(len(memory.view)), strict=True):
                size_class = self._size_class(length)
                count = chunks_for(length, size_class)
                keys = [write_key(secret, index) for index in range(count)]
                if length % self.chunk_bytes:
                    gathered, buffer = padded[size_class]
                    gathered += keys
                    buffer += memory.view[offset : offset + length]
                    buffer += bytes(-length % CHUNK_BYTES[size_class])
                else:
                    transfer.add(size_class, keys, memory.region, offset)
                offset += length
        for size_class, (keys, buffer) in padded.items():
            transfer.add(size_class, keys, Memory(buffer).region, 0)
