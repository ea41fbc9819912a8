"""The class that LMCache's `plugin` adapter loads. This module imports LMCache."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from lmcache.logging import init_logger
from lmcache.v1.distributed import api
from lmcache.v1.distributed.internal_api import L1MemoryDesc
from lmcache.v1.distributed.l2_adapters.native_connector_l2_adapter import NativeConnectorL2Adapter

from holdfast.engines.lmcache.plugin import HoldfastPlugin
from holdfast.engines.lmcache.settings import LmcacheSettings
from holdfast.engines.lmcache.span import Pool


class HoldfastAdapter(NativeConnectorL2Adapter):
    """LMCache's `native_plugin` adapter over a `HoldfastPlugin` that knows the memory pool."""

    def __init__(
        self, params: Mapping[str, Any], l1_memory_desc: L1MemoryDesc | None = None
    ) -> None:
        """Raises the errors of `HoldfastPlugin`.

        Args:
            params: The fields of `LmcacheSettings`.
            l1_memory_desc: LMCache's memory pool, which is registered for RDMA.
        """
        init_logger("holdfast")  # LMCache configures only the loggers that it creates.
        pool = None
        if l1_memory_desc is not None and l1_memory_desc.ptr:
            pool = Pool(l1_memory_desc.ptr, l1_memory_desc.size)
        capacity_gb = LmcacheSettings.of(params).max_capacity_gb
        plugin = HoldfastPlugin(pool, **params)
        self._shard_shapes = plugin.shapes
        super().__init__(plugin, max_capacity_gb=capacity_gb, **_medium())

    def submit_lookup_and_lock_task(
        self, keys: list[Any], group_layout_descs: Mapping[int, Any]
    ) -> Any:
        """Starts a lookup of objects that have the shapes in `group_layout_descs`."""
        for family in {_family(key) for key in keys}:
            layout = group_layout_descs.get(family[2])
            if layout is not None:
                shapes = _describe(layout.shapes, layout.dtypes)
                self._shard_shapes.learn(*family, shapes, overwrite=True)
        return super().submit_lookup_and_lock_task(keys, group_layout_descs)

    def submit_store_task(self, keys: list[Any], objects: list[Any]) -> Any:
        """Starts storing objects. Their shapes are recorded only if no lookup has supplied any,
        because a `serde` may have flattened the objects."""
        for family, one in dict(zip(map(_family, keys), objects, strict=False)).items():
            layout = one.metadata
            shapes = _describe(layout.shapes or [layout.shape], layout.dtypes or [layout.dtype])
            self._shard_shapes.learn(*family, shapes, overwrite=False)
        return super().submit_store_task(keys, objects)


def _family(key: Any) -> tuple[str, int, int]:
    return key.model_name, key.kv_rank, key.object_group_id


def _describe(shapes: Sequence[Sequence[int]], dtypes: Sequence[Any]) -> str:
    return repr(([list(shape) for shape in shapes], [str(dtype) for dtype in dtypes]))


def _medium() -> dict[str, Any]:
    """Returns the storage tags that LMCache requires from 0.5.7 on."""
    if not hasattr(api, "MemoryTags"):
        return {}
    return {"memory_tags": api.MemoryTags(api.MemorySegment.STORAGE, api.MemoryResidency.REMOTE)}
