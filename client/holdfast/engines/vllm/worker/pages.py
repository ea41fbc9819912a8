"""Finds the bytes of each block from the shape and the strides of a layer's KV tensor."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from holdfast.engines.vllm.model.heads import Heads
from holdfast.engines.vllm.worker.kv_memory import Page
from holdfast.errors import Unsupported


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
