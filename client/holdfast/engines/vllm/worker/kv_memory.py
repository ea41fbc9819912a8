"""The engine's KV cache as the source and destination of blocks."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Protocol

from holdfast import Region, Segments
from holdfast.engines._core.pending_call import Outcome, PendingCall
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines.vllm.model.heads import Heads
from holdfast.engines.vllm.step import Blocks
from holdfast.engines.vllm.worker.pieces import Pieces
from holdfast.errors import Unsupported
from holdfast_kvstore.segments import Plane

_PIECE_BYTES = 64 << 20
"""Most that one call moves."""
_CALL_S_MIN = 0.001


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
