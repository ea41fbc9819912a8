"""The primary tier's memory: rows that blocks are stored from and loaded into, in place.

`Any` stands for vLLM's own classes: this module does not import them.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt

from holdfast import PackedKeys, Region, Segments
from holdfast.engines._core.parts import part_suffixes
from holdfast.engines._identity.fingerprint import Fields
from holdfast.errors import ConfigInvalid
from holdfast_kvstore.policies import LIMITS
from holdfast_kvstore.segments import Plane

Indices = npt.NDArray[np.integer[Any]]
ROW_FORM = 1
"""Version of how this tier cuts rows into blocks; a change starts new spaces."""


@dataclass(frozen=True, slots=True)
class RowShape:
    """How a row is cut into stored blocks. Raises ConfigInvalid if it cannot be."""

    row_bytes: int
    """From one row to the next."""
    used_bytes: int
    """Of a row, from its start; what follows is there for alignment only."""

    def __post_init__(self) -> None:
        if not 0 < self.used_bytes <= self.row_bytes:
            raise ConfigInvalid(
                f"the rows of the primary tier have {self.row_bytes} bytes, of which "
                f"{self.used_bytes} are used: there is nothing to store"
            )
        if self.parts * self.part_bytes > self.row_bytes:
            raise ConfigInvalid(
                f"rows of {self.row_bytes} bytes cannot be split into blocks of up to "
                f"{LIMITS.block_bytes_max} bytes: configure smaller chunks in the engine"
            )

    @property
    def parts(self) -> int:
        """Stored blocks of a row: a power of two, one unless the row is larger than a block may
        be. Rows end at a page, so that what is left over of the last part fits behind it."""
        return 1 << max(0, -(-self.used_bytes // LIMITS.block_bytes_max) - 1).bit_length()

    @property
    def part_bytes(self) -> int:
        """Bytes of one stored block."""
        return -(-self.used_bytes // self.parts)


class Rows:
    """The rows, registered once."""

    def __init__(self, memory: memoryview, shape: RowShape, close_s: float) -> None:
        """memory: [rows, row_bytes], contiguous; held until `close`."""
        self.shape = shape
        self.count = len(memory)
        self.region = Region.of_buffer(memory, shape.part_bytes, close_s)

    @property
    def nbytes(self) -> int:
        """Bytes of all rows."""
        return self.count * self.shape.row_bytes

    def names(self, keys: Sequence[bytes], suffix: bytes = b"") -> list[PackedKeys]:
        """For each part the names of the stored blocks of `keys`, which are of equal length.

        suffix: behind every key.
        """
        return [_packed(keys, suffix + part) for part in part_suffixes(self.shape.parts)]

    def segments(self, rows: Indices) -> list[Segments]:
        """For each part where it lies in `rows`."""
        shape = self.shape
        return [
            Segments.paged(
                [
                    Plane(
                        self.region,
                        base=part * shape.part_bytes,
                        block_stride=shape.row_bytes,
                        run_bytes=shape.part_bytes,
                    )
                ],
                rows,
            )
            for part in range(shape.parts)
        ]

    def close(self) -> None:
        """Lets the memory go. Raises DeadlineExceeded while calls still use it."""
        self.region.close()


def _packed(keys: Sequence[bytes], suffix: bytes) -> PackedKeys:
    joined = b"".join(key + suffix for key in keys) if suffix else b"".join(keys)
    return PackedKeys(joined, len(keys[0]) + len(suffix))


def row_fields(offloading: Any, canonical_format: str | None) -> Fields:
    """What a row holds. offloading: the engine's OffloadingConfig.

    Rows hold the parts of all ranks, one behind the other. Where the engine writes pages that do
    not depend on the ranks, or a single copy of what they share, ranks are no part of it; nor
    are replicas, engine ids and addresses anywhere.
    """
    parallel = offloading.parallel
    whole = offloading.replicated_layout or (
        canonical_format is not None and parallel.is_parallelism_agnostic
    )
    ranks = [parallel.tp_size, parallel.pp_size, parallel.pcp_size, parallel.dcp_size]
    return {
        "engine": "vllm",
        "row_form": ROW_FORM,
        "kv_dtype": offloading.model.dtype,
        "tokens_per_hash": offloading.cache.tokens_per_hash,
        "blocks_per_chunk": offloading.cache.blocks_per_chunk,
        "groups": [
            [group.group_id, group.tokens_per_block, *group.layer_names]
            for group in offloading.groups
        ],
        "layout": offloading.kv_cache_layout,
        "canonical": canonical_format,
        "ranks": "whole" if whole else ranks,
    }


def kernel_fields(engine: Any) -> Fields:
    """What makes an engine write pages of equal shape in another way. engine: its VllmConfig."""
    return {
        "attention": getattr(getattr(engine.attention_config, "backend", None), "name", None),
        "runner": 2 if getattr(engine, "use_v2_model_runner", False) else 1,
    }
