"""The engine's KV cache as the source and destination of blocks."""

from __future__ import annotations

import itertools
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from threading import RLock
from typing import Any, Protocol

import numpy as np

from holdfast import Region, Segments
from holdfast.engines._core.parts import part_keys
from holdfast.engines._core.pending_call import Outcome, PartCalls
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines.vllm.model.heads import Heads
from holdfast.engines.vllm.step import Blocks
from holdfast.errors import Unsupported
from holdfast_kvstore.segments import Plane

_PIECE_BYTES = 64 << 20
"""The most bytes in one piece of a transfer. A piece makes one call for each part of its blocks."""
_CALL_S_MIN = 0.001
_AT_ONCE = 2
"""The number of pieces in flight: enough to keep the network busy without flooding a node."""


class Moving(Protocol):
    """A load or save in flight between the engine's memory and the cluster."""

    def done(self) -> bool:
        """Returns whether the transfer has ended, and no longer touches the engine's memory."""

    def outcome(self) -> Outcome:
        """Waits for the transfer, at most until its deadline, and returns its outcome."""

    def cancel(self) -> None:
        """Cancels the transfer. Nothing touches the engine's memory after this returns."""


class KvMemory(Protocol):
    """The memory of the KV cache. `HostMemory` and `DeviceMemory` implement it."""

    regions: list[Region]
    gpu: int | None
    """The number of the GPU that holds the cache, or None for host memory."""

    def block_bytes(self, group: int) -> int:
        """Returns the size of one stored block of `group`."""

    def load(self, handle: SpaceHandle, blocks: Blocks) -> Moving:
        """Starts loading `blocks`."""

    def save(self, handle: SpaceHandle, blocks: Blocks) -> Moving:
        """Starts saving `blocks`, whose memory must not change until the save ends."""

    def clear(self, group: int, block: int) -> None:
        """Zeroes a block, before any work that the engine starts afterwards."""

    def unregister(self) -> None:
        """Stops using the memory until `restore`, so that the engine may unmap it. Raises
        DeadlineExceeded if a transfer still uses it. Repeating it has no effect."""

    def restore(self) -> None:
        """Undoes `unregister`, once the memory is mapped again. Repeating it has no effect."""

    def close(self) -> None:
        """Unregisters the memory permanently. No transfer may be in flight."""


@dataclass(frozen=True, slots=True)
class Page:
    """The location of one layer's part of every block. Block i starts at byte base + i * stride."""

    storage: int
    """The index of the engine's allocation that contains the page."""
    base: int
    stride: int
    run_bytes: int
    runs: int = 1
    run_stride: int = 0
    part: int = 0
    """The index of the stored block that the page belongs to, if blocks are split into parts."""

    @property
    def nbytes(self) -> int:
        return self.runs * self.run_bytes


def joined(pages: Sequence[Page]) -> list[Page]:
    """Returns `pages` with those merged that are adjacent in memory."""
    whole: list[Page] = []
    for page in pages:
        last = whole[-1] if whole else None
        if (
            last is not None
            and last.runs == page.runs == 1
            and (last.storage, last.stride) == (page.storage, page.stride)
            and last.base + last.run_bytes == page.base
        ):
            nbytes = last.run_bytes + page.run_bytes
            whole[-1] = Page(last.storage, last.base, last.stride, nbytes)
        else:
            whole.append(page)
    return whole


def zero_block(pages: Sequence[Page], block: int, storage_of: Callable[[int], Any]) -> None:
    """Zeroes a block. `storage_of` returns one of the engine's allocations as an array of bytes."""
    for page in joined(pages):
        for run in range(page.runs):
            begin = page.base + block * page.stride + run * page.run_stride
            storage_of(page.storage)[begin : begin + page.run_bytes] = 0


def planes_of(pages: Sequence[Page], regions: Mapping[int, Region]) -> list[list[Plane]]:
    """Converts pages to planes, with one list for each part. `regions` is keyed by storage."""
    return [
        [
            Plane(regions[it.storage], it.base, it.stride, it.run_bytes, it.runs, it.run_stride)
            for it in joined(list(part))
        ]
        for _, part in itertools.groupby(pages, lambda page: page.part)
    ]


def stored_bytes(pages: Sequence[Page]) -> int:
    """Returns the size of one stored block."""
    return sum(page.nbytes for page in pages if page.part == 0)


def load_parts(
    handle: SpaceHandle, blocks: Blocks, parts: Sequence[Segments], deadline_s: float | None = None
) -> PartCalls:
    """Starts loading `blocks`. `parts` has the destination of each part."""
    named = zip(part_keys(blocks.keys, len(parts)), parts, strict=True)
    return PartCalls([handle.get(keys, part, deadline_s) for keys, part in named])


def save_parts(
    handle: SpaceHandle, blocks: Blocks, parts: Sequence[Segments], deadline_s: float | None = None
) -> PartCalls:
    """Starts saving `blocks`. `parts` has the source of each part."""
    named = zip(part_keys(blocks.keys, len(parts)), parts, strict=True)
    position = blocks.first_position
    return PartCalls([handle.put(keys, part, position, deadline_s) for keys, part in named])


class HostMemory:
    """A KV cache in host memory, whose blocks are transferred without an intermediate copy."""

    def __init__(self, regions: Mapping[int, Region], pages: Mapping[int, Sequence[Page]]) -> None:
        """`regions` is keyed by storage. `pages` has the pages of each group's layers, in order."""
        self.regions = list(regions.values())
        self.gpu: int | None = None
        self._regions = regions
        self._pages = pages
        self._planes = {group: planes_of(layers, regions) for group, layers in pages.items()}

    def block_bytes(self, group: int) -> int:
        return sum(plane.bytes_per_block for plane in self._planes[group][0])

    def load(self, handle: SpaceHandle, blocks: Blocks) -> Moving:
        return self._moving(blocks, handle.load_s, partial(load_parts, handle))

    def save(self, handle: SpaceHandle, blocks: Blocks) -> Moving:
        return self._moving(blocks, handle.save_s, partial(save_parts, handle))

    def clear(self, group: int, block: int) -> None:
        regions = self._regions
        zero_block(
            self._pages[group], block, lambda it: np.frombuffer(regions[it].memory, np.uint8)
        )

    def _moving(
        self,
        blocks: Blocks,
        deadline_s: float,
        start: Callable[[Blocks, Sequence[Segments], float], PartCalls],
    ) -> Moving:
        parts, until = self._planes[blocks.group], time.monotonic() + deadline_s

        def move(piece: Blocks) -> PartCalls:
            segments = [Segments.paged(planes, piece.ids) for planes in parts]
            return start(piece, segments, max(_CALL_S_MIN, until - time.monotonic()))

        most = max(1, _PIECE_BYTES // (self.block_bytes(blocks.group) * len(parts)))
        if len(blocks.ids) <= most:
            return move(blocks)
        pieces = [blocks.part(first, first + most) for first in range(0, len(blocks.ids), most)]
        return Pieces([(len(piece.ids), partial(move, piece)) for piece in pieces])

    def unregister(self) -> None:
        """Does nothing, because sleep mode unmaps only GPU memory."""

    def restore(self) -> None:
        """Does nothing, because host memory is never unregistered for sleep."""

    def close(self) -> None:
        Region.close_all(self.regions)


@dataclass(frozen=True, slots=True)
class TensorView:
    """A layer's tensor within one of the engine's allocations. Offsets and strides are in bytes."""

    storage: int
    offset: int
    shape: Sequence[int]
    """The axes: rows, then heads. A block has several rows if kernels use smaller blocks."""
    strides: Sequence[int]
    item_bytes: int


def page_of(layer: str, view: TensorView, blocks: int, heads: Heads) -> Page:
    """Returns where the slice `heads` of each of the engine's `blocks` is. Raises Unsupported."""
    rows, odd = divmod(view.shape[0], blocks)
    if odd or rows < 1:
        raise Unsupported(f"layer {layer} has {view.shape[0]} rows for {blocks} blocks")
    shape, base = [rows, *view.shape[1:]], view.offset
    if heads.slices > 1:
        shape[1], odd = divmod(shape[1], heads.slices)
        if odd:
            raise Unsupported(f"layer {layer} has no axis of heads: shape {tuple(view.shape)}")
        base += heads.index * shape[1] * view.strides[1]
    # List the axes as (stride, size), innermost first, and merge those that are contiguous.
    axes = [(1, view.item_bytes)]
    for stride, size in sorted(zip(view.strides, shape, strict=True)):
        if stride == axes[-1][0] * axes[-1][1]:
            axes[-1] = (axes[-1][0], axes[-1][1] * size)
        elif size > 1:
            axes.append((stride, size))
    if len(axes) > 2:
        raise Unsupported(
            f"the blocks of layer {layer} are not contiguous: shape {tuple(view.shape)}, strides "
            f"{tuple(view.strides)} bytes"
        )
    run_stride, runs = axes[1] if len(axes) == 2 else (0, 1)
    return Page(view.storage, base, view.strides[0] * rows, axes[0][1], runs, run_stride)


class Pieces:
    """Splits a transfer that is too large for one call into consecutive calls.

    Each call's done-callback starts the next call. After a failure no further call is started,
    because the blocks after a missing one cannot be used.
    """

    def __init__(self, starts: Sequence[tuple[int, Callable[[], PartCalls]]]) -> None:
        """`starts` has each call's number of blocks, and the function that starts it."""
        self._starts = starts
        self._lock = RLock()
        self._started: list[PartCalls] = []
        self._over: set[int] = set()
        self._stopped = False
        self._began = self._ended = time.monotonic()
        self._advance()

    def done(self) -> bool:
        with self._lock:
            all_started = self._stopped or len(self._started) == len(self._starts)
            return all_started and len(self._over) == len(self._started)

    def outcome(self) -> Outcome:
        place = 0
        while True:
            with self._lock:
                if place == len(self._started):
                    break
                started = self._started[place]
            started.outcome()
            self._piece_ended(place)  # The piece's done-callback may not have run yet.
            place += 1
        return self._joined()

    def cancel(self) -> None:
        with self._lock:
            self._stopped = True
            started = list(self._started)
        for each in started:
            each.cancel()

    def _advance(self) -> None:
        with self._lock:
            while (
                not self._stopped
                and len(self._started) - len(self._over) < _AT_ONCE
                and len(self._started) < len(self._starts)
            ):
                place = len(self._started)
                self._started.append(self._starts[place][1]())
                self._started[place].when_done(partial(self._piece_ended, place))

    def _piece_ended(self, place: int) -> None:
        with self._lock:
            if place not in self._over:
                self._over.add(place)
                self._ended = time.monotonic()
                if not self._started[place].outcome().good.all():
                    self._stopped = True
        self._advance()

    def _joined(self) -> Outcome:
        reasons: Counter[str] = Counter()
        good = []
        for place, (blocks, _) in enumerate(self._starts):
            if place < len(self._started):
                outcome = self._started[place].outcome()
                reasons.update(outcome.reasons)
                good.append(outcome.good)
            else:
                reasons["not_tried"] += blocks
                good.append(np.zeros(blocks, dtype=np.bool_))
        return Outcome(np.concatenate(good), dict(reasons), self._ended - self._began)
