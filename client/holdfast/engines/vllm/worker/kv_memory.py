"""The engine's KV cache as the source and destination of blocks."""

from __future__ import annotations

import itertools
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from threading import RLock
from typing import Protocol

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
"""The most that is moved at once, in one call for each part."""
_CALL_S_MIN = 0.001
_AT_ONCE = 2
"""Calls under way at a time: the next is there when one ends, and no node is flooded."""


class Moving(Protocol):
    """Blocks on their way between the engine's memory and the cluster."""

    def done(self) -> bool:
        """Whether it has ended; nothing touches the engine's memory from then on."""

    def outcome(self) -> Outcome:
        """What became of it; waits for its end, which its deadline bounds."""

    def cancel(self) -> None:
        """Ends it now; nothing touches the engine's memory once this returns."""


class KvMemory(Protocol):
    """Where the KV cache lies. One implementation for host memory, one for a GPU's."""

    regions: list[Region]
    """What its calls name."""
    gpu: int | None
    """The number of the GPU that it is on."""

    def block_bytes(self, group: int) -> int:
        """Bytes of one stored block of `group`."""

    def load(self, handle: SpaceHandle, blocks: Blocks) -> Moving:
        """Starts to read `blocks`."""

    def save(self, handle: SpaceHandle, blocks: Blocks) -> Moving:
        """Starts to write `blocks`, whose memory stays as it is until it ends."""

    def unregister(self) -> None:
        """Leaves the memory alone until `restore`, so that the engine may unmap it. All moves have
        ended. Raises DeadlineExceeded if it is still in use. Repeating it has no effect."""

    def restore(self) -> None:
        """Undoes `unregister`, once the memory is mapped again. Repeating it has no effect."""

    def close(self) -> None:
        """Lets the memory go; nothing is under way any more."""


@dataclass(frozen=True, slots=True)
class Page:
    """Where one layer keeps its part of every block, bytes. Block i begins at base + i * stride."""

    storage: int
    """Which of the engine's allocations it lies in."""
    base: int
    stride: int
    run_bytes: int
    runs: int = 1
    run_stride: int = 0
    part: int = 0
    """Which stored block it belongs to, where a block is cut into several of equal size."""

    @property
    def nbytes(self) -> int:
        """Its bytes of one block."""
        return self.runs * self.run_bytes


def joined(pages: Sequence[Page]) -> list[Page]:
    """Neighbouring layers as one: where all layers of a block lie side by side, one is left."""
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


def planes_of(pages: Sequence[Page], regions: Mapping[int, Region]) -> list[list[Plane]]:
    """Pages as calls name them, part by part. regions: by storage."""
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
    """Starts to read `blocks`. parts: where each part of them goes."""
    named = zip(part_keys(blocks.keys, len(parts)), parts, strict=True)
    return PartCalls([handle.get(keys, part, deadline_s) for keys, part in named])


def save_parts(
    handle: SpaceHandle, blocks: Blocks, parts: Sequence[Segments], deadline_s: float | None = None
) -> PartCalls:
    """Starts to write `blocks`. parts: where each part of them is."""
    named = zip(part_keys(blocks.keys, len(parts)), parts, strict=True)
    position = blocks.first_position
    return PartCalls([handle.put(keys, part, position, deadline_s) for keys, part in named])


class HostMemory:
    """KV in host memory: blocks travel between it and the wire without a copy in between."""

    def __init__(self, regions: Mapping[int, Region], pages: Mapping[int, Sequence[Page]]) -> None:
        """regions: by storage. pages: by KV group, its layers in order."""
        self.regions = list(regions.values())
        self.gpu: int | None = None
        self._planes = {group: planes_of(layers, regions) for group, layers in pages.items()}

    def block_bytes(self, group: int) -> int:
        """Bytes of one stored block of `group`."""
        return sum(plane.bytes_per_block for plane in self._planes[group][0])

    def load(self, handle: SpaceHandle, blocks: Blocks) -> Moving:
        """Starts to read `blocks`."""
        return self._moving(blocks, handle.load_s, partial(load_parts, handle))

    def save(self, handle: SpaceHandle, blocks: Blocks) -> Moving:
        """Starts to write `blocks`."""
        return self._moving(blocks, handle.save_s, partial(save_parts, handle))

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
        """Nothing: sleep mode unmaps only a GPU's memory."""

    def restore(self) -> None:
        """Nothing, as `unregister`."""

    def close(self) -> None:
        """Closes the regions; nothing is under way any more."""
        Region.close_all(self.regions)


@dataclass(frozen=True, slots=True)
class TensorView:
    """A layer's tensor within one of the engine's allocations. Offsets and strides are in bytes."""

    storage: int
    offset: int
    shape: Sequence[int]
    """Rows first, then heads. A block has several rows where kernels use smaller blocks."""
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
    # Axes as (stride, size), innermost first. Those that continue one another become one.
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

    It goes on by itself, on whichever thread hears of the end of a call. It ends with the first
    call that fails: what stands behind its blocks in a prefix is of no use.
    """

    def __init__(self, starts: Sequence[tuple[int, Callable[[], PartCalls]]]) -> None:
        """starts: of each call its number of blocks, and what starts it."""
        self._starts = starts
        self._lock = RLock()
        self._started: list[PartCalls] = []
        self._over: set[int] = set()
        self._stopped = False
        self._began = self._ended = time.monotonic()
        self._advance()

    def done(self) -> bool:
        """Whether it has ended; nothing touches its memory from then on."""
        with self._lock:
            all_started = self._stopped or len(self._started) == len(self._starts)
            return all_started and len(self._over) == len(self._started)

    def outcome(self) -> Outcome:
        """What became of it; waits for its end, which the calls' deadlines bound."""
        place = 0
        while True:
            with self._lock:
                if place == len(self._started):
                    break
                started = self._started[place]
            started.outcome()
            self._piece_ended(place)  # the word of it may come later
            place += 1
        return self._joined()

    def cancel(self) -> None:
        """Ends it now; nothing touches its memory once this returns."""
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
