"""The engine's KV cache as the source and destination of blocks."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from threading import RLock
from typing import Protocol

import numpy as np

from holdfast import Region, Segments
from holdfast.engines._core.pending_call import Outcome, PendingCall
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines.vllm.model.heads import Heads
from holdfast.engines.vllm.step import Blocks
from holdfast.errors import Unsupported
from holdfast_kvstore.segments import Plane

_PIECE_BYTES = 64 << 20
"""Most that one call moves."""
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
    """What its calls name at the start."""

    def block_bytes(self, group: int) -> int:
        """Bytes of one block of `group`."""

    def load(self, handle: SpaceHandle, blocks: Blocks) -> Moving:
        """Starts to read `blocks`."""

    def save(self, handle: SpaceHandle, blocks: Blocks) -> Moving:
        """Starts to write `blocks`, whose memory stays as it is until it ends."""

    def unregister(self) -> None:
        """Leaves the memory alone until the next move, so that the engine may unmap it. All moves
        have ended. Raises DeadlineExceeded if it is still in use."""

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


def planes_of(pages: Sequence[Page], regions: Mapping[int, Region]) -> list[Plane]:
    """Pages as calls name them. regions: by storage."""
    return [
        Plane(regions[it.storage], it.base, it.stride, it.run_bytes, it.runs, it.run_stride)
        for it in joined(pages)
    ]


class HostMemory:
    """KV in host memory: blocks travel between it and the wire without a copy in between."""

    def __init__(self, regions: Mapping[int, Region], pages: Mapping[int, Sequence[Page]]) -> None:
        """regions: by storage. pages: by KV group, its layers in order."""
        self.regions = list(regions.values())
        self._planes = {group: planes_of(layers, regions) for group, layers in pages.items()}

    def block_bytes(self, group: int) -> int:
        """Bytes of one block of `group`."""
        return sum(plane.bytes_per_block for plane in self._planes[group])

    def load(self, handle: SpaceHandle, blocks: Blocks) -> Moving:
        """Starts to read `blocks`."""
        return self._moving(
            blocks,
            handle.load_s,
            lambda part, left_s: handle.get(part.keys, self._segments(part), left_s),
        )

    def save(self, handle: SpaceHandle, blocks: Blocks) -> Moving:
        """Starts to write `blocks`."""
        return self._moving(
            blocks,
            handle.save_s,
            lambda part, left_s: handle.put(
                part.keys, self._segments(part), part.first_position, left_s
            ),
        )

    def _segments(self, blocks: Blocks) -> Segments:
        return Segments.paged(self._planes[blocks.group], blocks.ids)

    def _moving(
        self, blocks: Blocks, deadline_s: float, start: Callable[[Blocks, float], PendingCall]
    ) -> Moving:
        most = max(1, _PIECE_BYTES // self.block_bytes(blocks.group))
        if len(blocks.ids) <= most:
            return start(blocks, deadline_s)
        until = time.monotonic() + deadline_s

        def next_piece(part: Blocks) -> PendingCall:
            return start(part, max(_CALL_S_MIN, until - time.monotonic()))

        parts = [blocks.part(first, first + most) for first in range(0, len(blocks.ids), most)]
        return Pieces([(len(part.ids), partial(next_piece, part)) for part in parts])

    def unregister(self) -> None:
        """Nothing: sleep mode unmaps only a GPU's memory."""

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

    def __init__(self, starts: Sequence[tuple[int, Callable[[], PendingCall]]]) -> None:
        """starts: of each call its number of blocks, and what starts it."""
        self._starts = starts
        self._lock = RLock()
        self._started: list[PendingCall] = []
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
