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
"""The version of how this tier splits rows into blocks. Changing it creates new spaces."""


@dataclass(frozen=True, slots=True)
class RowShape:
    """How a row is cut into stored blocks. Raises ConfigInvalid if it cannot be."""

    row_bytes: int
    """The distance in bytes from one row to the next."""
    used_bytes: int
    """The number of leading bytes of a row that hold KV. The rest is alignment padding."""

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
        """The number of stored blocks per row, the smallest power of two that makes them fit. Rows
        are padded to a page boundary, which leaves room for rounding up the last part."""
        return 1 << max(0, -(-self.used_bytes // LIMITS.block_bytes_max) - 1).bit_length()

    @property
    def part_bytes(self) -> int:
        return -(-self.used_bytes // self.parts)


class Rows:
    """The primary tier's rows, registered as one region."""

    def __init__(self, memory: memoryview, shape: RowShape, close_s: float) -> None:
        """`memory` is a contiguous [rows, row_bytes] buffer, which is held until `close`."""
        self.shape = shape
        self.count = len(memory)
        self.region = Region.of_buffer(memory, shape.part_bytes, close_s)

    @property
    def nbytes(self) -> int:
        return self.count * self.shape.row_bytes

    def names(self, keys: Sequence[bytes], suffix: bytes = b"") -> list[PackedKeys]:
        """Returns the block keys for `keys` (of equal length) plus `suffix`, part by part."""
        return [_packed(keys, suffix + part) for part in part_suffixes(self.shape.parts)]

    def segments(self, rows: Indices) -> list[Segments]:
        """Returns the segments of the rows with the indices `rows`, part by part."""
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
        """Unregisters the memory. Raises DeadlineExceeded while calls still use it."""
        self.region.close()


def _packed(keys: Sequence[bytes], suffix: bytes) -> PackedKeys:
    joined = b"".join(key + suffix for key in keys) if suffix else b"".join(keys)
    return PackedKeys(joined, len(keys[0]) + len(suffix))


def row_fields(offloading: Any, canonical_format: str | None) -> Fields:
    """Returns the fingerprint fields of a row's layout, from vLLM's OffloadingConfig.

    A row holds the parts of all ranks in sequence. The parallel sizes are left out if the pages do
    not depend on them, or are one copy of replicated KV. Replicas, engine ids and addresses are
    never included.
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
    """Returns the fields of a VllmConfig that change how pages of equal shape are written."""
    return {
        "attention": getattr(getattr(engine.attention_config, "backend", None), "name", None),
        "runner": 2 if getattr(engine, "use_v2_model_runner", False) else 1,
    }
