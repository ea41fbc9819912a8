"""Divides a worker's KV cache into the KV shards that it loads and stores."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Protocol

from holdfast.engines._core.connection import Connection
from holdfast.engines._core.counters import Counters
from holdfast.engines.vllm.model.cache_groups import holds_plain_numbers, layer_specs
from holdfast.engines.vllm.model.fingerprint_fields import shard_of
from holdfast.engines.vllm.model.heads import Heads, KvShard, distinct_ranks, slices_of
from holdfast.engines.vllm.model.layout import Layout
from holdfast.engines.vllm.scheduler.groups import stored_groups
from holdfast.engines.vllm.settings import VllmSettings
from holdfast.engines.vllm.worker.block_parts import with_parts
from holdfast.engines.vllm.worker.kv_memory import KvMemory, Page, stored_bytes
from holdfast.errors import Unsupported


class LayerCaches(Protocol):
    """The KV caches of a worker's layers."""

    def __contains__(self, layer: object) -> bool:
        """Whether this worker has the layer."""

    def pages(self, layers: Sequence[str], heads: Heads) -> list[Page]:
        """Returns the pages that hold the slice `heads` of each block. Raises Unsupported."""

    def canary(self, specs: Mapping[str, Any], block_tokens: int, heads: Heads) -> str:
        """Returns a digest of the byte layout of the slice `heads`. Raises Unsupported."""

    def memory(
        self,
        pages: Mapping[int, Sequence[Page]],
        settings: VllmSettings,
        counters: Counters,
        log: logging.Logger,
    ) -> KvMemory:
        """Registers the memory of `pages` for loads and saves. Raises Unsupported."""


@dataclass(frozen=True, slots=True)
class Rank:
    """A worker's place in tensor parallelism."""

    number: int
    replicas: Mapping[str, int]
    """For each layer, the number of ranks that hold the same KV head, where that is known."""


@dataclass(frozen=True, slots=True)
class _Slice:
    group: int
    specs: dict[str, Any]
    heads: Heads
    pages: list[Page]
    canary: str


def open_shards(
    vllm_config: Any,
    kv_cache_config: Any,
    layout: Layout,
    connection: Connection,
    settings: VllmSettings,
    caches: LayerCaches,
    rank: Rank,
) -> tuple[KvMemory, list[KvShard]]:
    """Returns the worker's memory and its shards. Raises Unsupported."""
    size = vllm_config.parallel_config.tensor_parallel_size
    slices: list[_Slice] = []
    for number in (it.number for it in stored_groups(layout.groups)):
        group = kv_cache_config.kv_cache_groups[number]
        for ranks, specs in _by_heads(layer_specs(group), caches, size, rank):
            count = min(
                slices_of(it, ranks, settings.store_tp_size or size) for it in specs.values()
            )
            try:
                slices += _slices(caches, layout, number, specs, ranks, count)
            except Unsupported as error:
                slices += _slices(caches, layout, number, specs, ranks, 1)
                connection.log.warning(
                    "store_tp_size has no effect on KV group %d, so blocks are shared only with "
                    "engines of the same tensor-parallel size: %s",
                    number,
                    error,
                )
    pages = {number: each.pages for number, each in enumerate(slices)}
    shards = []
    for number, each in enumerate(slices):
        whole = shard_of(
            each.group, list(each.specs), vllm_config, layout, caches, stored_bytes(each.pages),
            list(each.specs.values()), rank.number, each.canary, each.heads, number,
        )  # fmt: skip
        if settings.gpu_direct:  # Each rank's NIC then writes to its GPU, past the host's memory.
            whole = replace(whole, readers=1)
        is_divisible = all(map(holds_plain_numbers, each.specs.values()))
        shards.append(with_parts(whole, pages, is_divisible=is_divisible))
    return caches.memory(pages, settings, connection.counters, connection.log), shards


def _by_heads(
    specs: Mapping[str, Any], caches: LayerCaches, size: int, rank: Rank
) -> Iterator[tuple[int, dict[str, Any]]]:
    """Groups the worker's layers by head count. Yields each group's `distinct_ranks` and specs."""
    found: dict[tuple[int, int], dict[str, Any]] = {}
    for layer, spec in specs.items():
        if layer in caches:
            ranks = distinct_ranks(spec, size, rank.replicas.get(layer, 1))
            found.setdefault((ranks, getattr(spec, "num_kv_heads", 0)), {})[layer] = spec
    for (ranks, _), alike in found.items():
        yield ranks, alike


def _slices(
    caches: LayerCaches, layout: Layout, group: int, specs: dict[str, Any], ranks: int, count: int
) -> list[_Slice]:
    kv_group, layers = layout.groups[group], list(specs)
    slices = []
    for index in range(count):
        heads = Heads(ranks, count, index)
        canary = ""  # States need no pattern, because their shapes and types describe them.
        if kv_group.kind != "state":
            canary = caches.canary(specs, kv_group.block_tokens // kv_group.context_ranks, heads)
        slices.append(_Slice(group, specs, heads, caches.pages(layers, heads), canary))
    if len({each.canary for each in slices}) > 1:
        raise Unsupported("the attention backend does not keep the KV heads apart")
    return slices
