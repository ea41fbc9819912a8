"""Splits a KV shard's blocks into parts that fill a data node's arena.

An arena extent of 16 MiB holds blocks of one size, so a block of 8.25 MiB leaves half of it empty
and one above 16 MiB does not fit. Parts are so small that at least seven fit, and they fill at
least 87 % of an extent.

The parts of one block may come from different engines, whose KV differs by rounding. A cut must
therefore never separate values from their scales. All blocks of a space have one size, so parts of
different sizes go to different spaces. The cuts depend only on the sizes of the layers' pages.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from holdfast.engines.vllm.model.heads import KvShard
from holdfast.engines.vllm.worker.kv_memory import Page

PART_BYTES_MAX = 2_304 << 10
_GRAIN_BYTES = 256
"""A page is cut only at multiples of this size, so a cut never splits a number."""


class _Stretch(NamedTuple):
    """Consecutive bytes of one layer's page."""

    page: Page
    start: int
    nbytes: int


def with_parts(shard: KvShard, pages: dict[int, list[Page]], *, is_divisible: bool) -> KvShard:
    """Returns `shard` with `cut` set to the KV shards of its parts, and adds those to `pages`.

    `is_divisible` says whether each page is an array of plain numbers, which may be cut.
    """
    parts_by_size = _cut(pages[shard.group if shard.pages is None else shard.pages], is_divisible)
    if sum(map(len, parts_by_size.values())) == 1:
        return shard
    cut = []
    for index, (part_bytes, parts) in enumerate(parts_by_size.items()):
        number = max(pages) + 1
        pages[number] = [
            replace(page, part=place)
            for place, part in enumerate(parts)
            for stretch in part
            for page in _pages_of(stretch)
        ]
        fields = {**shard.fields, "parts": [index, len(parts), part_bytes]}
        label = f"{shard.label}.p{index}"
        cut.append(
            replace(
                shard,
                label=label,
                fields=fields,
                block_bytes=part_bytes,
                pages=number,
                parts=len(parts),
            )
        )
    return replace(shard, cut=tuple(cut))


def _cut(pages: Sequence[Page], is_divisible: bool) -> dict[int, list[list[_Stretch]]]:
    """Returns the parts by their size in bytes."""
    if (total := sum(page.nbytes for page in pages)) <= PART_BYTES_MAX:
        return {total: [[_Stretch(page, 0, page.nbytes) for page in pages]]}
    alike: dict[int, list[_Stretch]] = {}
    for page in pages:
        step = page.nbytes
        if is_divisible and step > PART_BYTES_MAX:
            grains = -(-page.nbytes // _GRAIN_BYTES)
            step = _share(grains, PART_BYTES_MAX // _GRAIN_BYTES) * _GRAIN_BYTES
        for start in range(0, page.nbytes, step):
            nbytes = min(step, page.nbytes - start)
            alike.setdefault(nbytes, []).append(_Stretch(page, start, nbytes))
    parts: dict[int, list[list[_Stretch]]] = {}
    for nbytes, stretches in alike.items():
        count = _share(len(stretches), max(1, PART_BYTES_MAX // nbytes))
        for first in range(0, len(stretches), count):
            part = stretches[first : first + count]
            parts.setdefault(nbytes * len(part), []).append(part)
    return parts


def _share(total: int, most: int) -> int:
    """Returns how many of `total` items to put into each part, at most `most`. It accepts up to
    twice as many parts if that makes them equal."""
    least = -(-total // most)
    parts = next((it for it in range(least, 2 * least + 1) if total % it == 0), least)
    return -(-total // parts)


def _pages_of(stretch: _Stretch) -> Iterator[Page]:
    """Yields the pages that cover `stretch`: a partial run, whole runs, and a partial run."""
    page, start, end = stretch.page, stretch.start, stretch.start + stretch.nbytes
    while start < end:
        run, offset = divmod(start, page.run_bytes)
        runs = max(1, 0 if offset else (end - start) // page.run_bytes)
        run_bytes = min(page.run_bytes - offset, end - start)
        base = page.base + run * page.run_stride + offset
        yield replace(page, base=base, run_bytes=run_bytes, runs=runs)
        start += runs * run_bytes
