"""The adapter between SGLang's storage interface and the backend."""

from __future__ import annotations

import logging
import uuid
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import numpy as np
import torch
from sglang.srt.mem_cache.hicache_storage import (
    HiCacheStorage,
    HiCacheStorageConfig,
    HiCacheStorageExtraInfo,
    PoolTransfer,
    PoolTransferResult,
)
from sglang.srt.observability.metrics_collector import StorageMetrics

from holdfast.engines.sglang.arguments import is_known_pool, unproven_settings
from holdfast.engines.sglang.backend import Backend, RestorablePrefix, Transfer
from holdfast.engines.sglang.page_layout import Numbers
from holdfast.engines.sglang.patches import calling_scheduler, watch_updates
from holdfast.engines.sglang.running import (
    changed_fields,
    head_replicas,
    running_engine,
    weights_in_use,
)
from holdfast.engines.sglang.settings import SglangSettings

_KV = "kv"


class HoldfastStorage(HiCacheStorage):
    """Stores the pages of SGLang's host cache in a Holdfast cluster.

    `--hicache-storage-backend dynamic` loads it, and `SglangSettings` lists its settings. Calls
    block for at most their deadline and never raise. The constructor raises ConfigInvalid for
    invalid settings, and for engines whose keys do not identify their pages.
    """

    rank_keyed_mha_drafts = True
    """Makes each rank store its own heads of a draft model, even if the target model uses MLA."""

    def __init__(
        self, storage_config: HiCacheStorageConfig, options: dict[str, Any] | None = None
    ) -> None:
        settings = SglangSettings.of_extra_config(storage_config.extra_config)
        replicas = head_replicas(calling_scheduler(), storage_config.tp_size)
        engine = replace(running_engine(), head_replicas=replicas)
        self.backend = Backend(
            settings,
            storage_config,
            engine,
            weights_in_use,
            logging.getLogger("sglang.holdfast"),
            watch_updates(settings),
        )
        storage = changed_fields(storage_config)
        if reasons := unproven_settings(engine.arguments, storage, settings.harmless_settings):
            self.backend.disable("; ".join(reasons))
        self._metrics_wanted = bool(storage_config.enable_storage_metrics)

    def consumes_kv_hints(self) -> bool:
        """Returns True, which makes SGLang pass a request's `kv_hints` with its lookup."""
        return True

    # ------------------------------------------------------------------------ pools

    def register_mem_pool_host(self, mem_pool_host: Any) -> None:
        super().register_mem_pool_host(mem_pool_host)
        self._add_pool(_KV, mem_pool_host)

    def register_mem_host_pool_v2(self, host_pool: Any, host_pool_name: Any) -> None:
        super().register_mem_host_pool_v2(host_pool, host_pool_name)
        if str(host_pool_name) != _KV:  # `register_mem_pool_host` has added the KV pool.
            self._add_pool(str(host_pool_name), host_pool)

    def _add_pool(self, name: str, pool: Any) -> None:
        if is_known_pool(pool):
            self.backend.add_pool(name, pool, torch.from_numpy)
        else:
            self.backend.disable(f"host pool {name} has the unknown class {type(pool).__name__}")

    # ------------------------------------------------------------------------ pages of the KV pool

    def batch_exists(
        self, keys: list[str], extra_info: HiCacheStorageExtraInfo | None = None
    ) -> int:
        """Returns the number of stored pages before the first missing one."""
        return self._look_up(keys, [], extra_info).pages

    def batch_get_v1(
        self,
        keys: list[str],
        host_indices: torch.Tensor,
        extra_info: HiCacheStorageExtraInfo | None = None,
    ) -> list[bool]:
        return self.backend.load(_KV, keys, _numbers(host_indices))

    def batch_set_v1(
        self,
        keys: list[str],
        host_indices: torch.Tensor,
        extra_info: HiCacheStorageExtraInfo | None = None,
    ) -> list[bool]:
        prefix = _prefix(extra_info)
        stored = self.backend.save(_KV, keys, _numbers(host_indices), len(prefix or ()))
        self.backend.saved(_KV, prefix, keys)
        return stored

    def _look_up(
        self,
        keys: list[str],
        transfers: list[PoolTransfer],
        extra_info: HiCacheStorageExtraInfo | None,
    ) -> RestorablePrefix:
        extra = getattr(extra_info, "extra_info", None) or {}
        request = extra.get("request_id") or uuid.uuid4().hex
        found = self.backend.match_prefix(keys, [_transfer(each) for each in transfers], request)
        self.backend.follow_hints(extra.get("kv_hints"), _prefix(extra_info) or (), keys)
        return found

    # ------------------------------------------------------------------------ several pools

    def batch_exists_v2(
        self,
        keys: list[str],
        pool_transfers: list[PoolTransfer] | None = None,
        extra_info: HiCacheStorageExtraInfo | None = None,
    ) -> PoolTransferResult:
        prefix = self._look_up(keys, pool_transfers or [], extra_info)
        return PoolTransferResult(prefix.pages, prefix.by_pool, prefix.restorable)

    def batch_get_v2(
        self,
        transfers: list[PoolTransfer],
        extra_info: HiCacheStorageExtraInfo | None = None,
    ) -> dict[Any, list[bool]]:
        return {
            each.name: self.backend.load(
                str(each.name), each.keys or [], _numbers(each.host_indices)
            )
            for each in transfers
        }

    def batch_set_v2(
        self,
        transfers: list[PoolTransfer],
        extra_info: HiCacheStorageExtraInfo | None = None,
    ) -> dict[Any, list[bool]]:
        prefix, stored = _prefix(extra_info), {}
        for each in transfers:
            pool, keys, slots = str(each.name), each.keys or [], _numbers(each.host_indices)
            stored[each.name] = self.backend.save(pool, keys, slots, len(prefix or ()))
            self.backend.saved(pool, prefix, keys, each.hit_policy.value)
        return stored

    # ------------------------------------------------------------------------ single flat pages

    def exists(self, key: str) -> bool:
        return self.backend.match_prefix([key], []).pages == 1

    def get(
        self, key: str, target_location: Any = None, target_sizes: Any = None
    ) -> torch.Tensor | None:
        """Reads a page into the flat tensor `target_location`. Returns None on a miss."""
        return target_location if self.backend.load_flat(key, target_location) else None

    def batch_get(
        self, keys: list[str], target_locations: Any = None, target_sizes: Any = None
    ) -> list[torch.Tensor | None]:
        """Calls `get` for each key, up to the first miss."""
        found: list[torch.Tensor | None] = [None] * len(keys)
        for number, (key, place) in enumerate(zip(keys, target_locations or [], strict=False)):
            found[number] = self.get(key, place)
            if found[number] is None:
                break
        return found

    def set(
        self, key: str, value: Any = None, target_location: Any = None, target_sizes: Any = None
    ) -> bool:
        return self.backend.save_flat(key, value)

    def batch_set(
        self,
        keys: list[str],
        values: Any = None,
        target_locations: Any = None,
        target_sizes: Any = None,
    ) -> bool:
        """Calls `set` for each key, up to the first failure."""
        pairs = zip(keys, values or [], strict=False)
        return bool(values) and all(self.set(key, value) for key, value in pairs)

    # ------------------------------------------------------------------------ administration

    def clear(self) -> None:
        """Drops every stored page of this model's spaces, for every engine that uses them."""
        self.backend.clear()

    def get_stats(self) -> StorageMetrics | None:
        if not self._metrics_wanted:
            return None
        loads, load_speeds, saves, save_speeds = self.backend.take_speeds()
        return StorageMetrics(loads, saves, load_speeds, save_speeds)

    def close(self) -> None:
        """Cancels the calls in flight, unregisters the pools' memory and disconnects."""
        self.backend.close()


def _numbers(indices: torch.Tensor | None) -> Numbers:
    if indices is None:
        return np.zeros(0, np.int64)
    numbers: Numbers = indices.detach().cpu().numpy().astype(np.int64, copy=False)
    return numbers


def _prefix(extra_info: HiCacheStorageExtraInfo | None) -> list[str] | None:
    return None if extra_info is None else extra_info.prefix_keys


def _transfer(reported: PoolTransfer) -> Transfer:
    keys: Sequence[str] = reported.keys or ()
    return Transfer(str(reported.name), reported.hit_policy.value, len(keys))
