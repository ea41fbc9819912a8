"""The logic of the storage backend, with one space per host pool. It does not import SGLang."""

from __future__ import annotations

import hashlib
import logging
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from threading import Lock
from typing import Any, TypeVar

import numpy as np
import numpy.typing as npt

from holdfast.engines._core.connection import Connection
from holdfast.engines._core.counters import Counters
from holdfast.engines._core.hints import HintReader
from holdfast.engines._core.leases import KvLeases
from holdfast.engines._core.space_handle import CLOSE_S, SpaceHandle
from holdfast.engines._identity.lazy_fields import LazyFields, Opening
from holdfast.engines.sglang.engine import Engine, WeightsInUse, name_of_weights
from holdfast.engines.sglang.hinted import HintedPrompts
from holdfast.engines.sglang.identity import (
    check_keys,
    is_first_rank,
    is_writer,
    label_of,
    pool_fields,
    replicas_of,
)
from holdfast.engines.sglang.page_layout import Numbers, layout_of_flat_page, layout_of_pool
from holdfast.engines.sglang.page_store import HostPages, PageStore
from holdfast.engines.sglang.settings import SglangSettings
from holdfast.errors import HoldfastError
from holdfast_kvstore.runtime.lru import LruCache

T = TypeVar("T")
_COUNTED_MAX = 16_384
_KV = "kv"
_ALL_PAGES = "all_pages"
_TRAILING_PAGES = "trailing_pages"
_BLOCK_GROUPS = "block_groups"
Mask = npt.NDArray[np.bool_]


class WeightTracker:
    """Tracks updates of an engine's weights, and derives the salt of its page keys from them.

    There is one tracker per process, because a backend may be detached and attached again.
    """

    def __init__(self, in_use: WeightsInUse) -> None:
        self._lock = Lock()
        self._in_use = in_use
        self._digest: str | None = ""
        self._flushed = True

    def changing(self) -> None:
        """Records that the engine is about to overwrite its weights."""
        with self._lock:
            self._digest, self._flushed = None, False

    def updated(self, digest: str | None, in_use: WeightsInUse) -> None:
        """Records a completed update. `digest` covers all ranks' weights, or is None if unknown."""
        with self._lock:
            self._digest, self._in_use = digest, in_use

    def flushed(self) -> None:
        with self._lock:
            self._flushed = True

    def generation(self, in_use: WeightsInUse) -> str | None:
        """Returns the salt for page keys, or None if no page may be loaded or stored.

        `in_use` is what the engine reports now. If it has changed, an update went unobserved.
        """
        with self._lock:
            if in_use != self._in_use:
                self._digest = None
            return self._digest if self._flushed else None


@dataclass(frozen=True, slots=True)
class Transfer:
    """The pages that a lookup requires from an auxiliary pool."""

    pool: str
    policy: str
    """SGLang's hit policy, which says which pages of a prefix must be stored."""
    keys: int
    """The number of final pages that the policy "trailing_pages" requires."""


class Backend:
    """Stores and loads all pools' pages. Calls block up to their deadline; errors become misses."""

    def __init__(
        self,
        settings: SglangSettings,
        config: Any,
        engine: Engine,
        weights_in_use: Callable[[], WeightsInUse],
        log: logging.Logger,
        tracker: WeightTracker | None = None,
    ) -> None:
        """`config` is SGLang's HiCacheStorageConfig, and `tracker` observes weight updates.

        Raises ConfigInvalid or InvalidArgument for settings that can never work.
        """
        check_keys(config)
        settings.check_adapters(serves_lora=engine.serves_lora)
        weights = name_of_weights(engine, config.model_name, settings)
        self._settings = settings
        self._config = config
        self._engine = engine
        self._weights_in_use = weights_in_use
        self._tracker = tracker or WeightTracker(weights_in_use())
        self._paused = False
        self._disabled = False
        self._log = log
        self._connection = Connection(settings, Counters(), log)
        self._slow = LazyFields(self._connection, lambda: {"weights": weights()})
        self._stores: dict[str, PageStore] = {}
        self._faults = 0
        self._reader = HintReader(settings.retain_s_max, self.counters, log, time.monotonic)
        self._leases: KvLeases[str, str] = KvLeases(self._connection, self._locate, self._handles)
        self._hinted = HintedPrompts(self._leases, time.monotonic)
        self._last_envelope: object = None
        self._counted: LruCache[str, bool] = LruCache(_COUNTED_MAX)
        self._has_prefixes: bool | None = None
        """Whether SGLang passes each call's preceding page keys; None until the first write."""

    @property
    def counters(self) -> Counters:
        return self._connection.counters

    def disable(self, reason: str) -> None:
        """Disables offloading permanently. Only the first reason is logged."""
        if not self._disabled:
            self._disabled = True
            self.counters.add("unsupported")
            self._log.warning("serving continues without the cluster: %s", reason)

    def add_pool(self, name: str, pool: Any, as_indices: Callable[[Numbers], Any]) -> None:
        """Registers the memory of a host pool, or logs why its pages cannot be stored.

        `as_indices` converts a NumPy array to the index type that the pool accepts.
        """
        if self._disabled:
            return
        try:
            store = self._store_of(name, pool, as_indices)
        except HoldfastError as error:
            self._connection.counters.add("pools_refused")
            self._log.warning(
                "the pages of pool %s cannot be stored, serving continues without the cluster "
                "for this pool: %s",
                name, error,
            )  # fmt: skip
            return
        former = self._stores.get(name)
        self._stores[name] = store
        if former is not None:
            former.close()

    def _store_of(self, name: str, pool: Any, as_indices: Callable[[Numbers], Any]) -> PageStore:
        layout = layout_of_pool(pool, as_indices)
        pages = HostPages(layout, CLOSE_S)
        self._connection.will_use(pages.regions)
        engine, config = self._engine, self._config
        fields = {**engine.fields, **pool_fields(name, pool, layout, config, engine.head_replicas)}
        readers = engine.on_host(replicas_of(name, pool, config, engine.head_replicas))
        label = label_of(fields)
        opening = Opening(self._connection, label, fields, self._slow, pages.part_bytes, readers)
        self._log.info(
            "pool %s: %d pages of %d tokens, %d bytes each, in %d blocks", name, layout.pages,
            layout.page_tokens, layout.page_bytes, pages.parts,
        )  # fmt: skip
        return PageStore(
            self._connection,
            opening,
            pages,
            writes=is_writer(name, pool, config, engine.head_replicas),
            start_wait_s=self._settings.start_wait_ms / 1000,
        )

    # ------------------------------------------------------------------------ calls

    def match_prefix(
        self, keys: Sequence[str], transfers: Sequence[Transfer], request: str = ""
    ) -> RestorablePrefix:
        """Looks up how much of the prefix `keys` all pools can restore.

        SGLang asks on every rank, and again while a request is queued. Only the first rank's first
        lookup for the id `request` counts in the hit rate.
        """
        if is_prompt := bool(request) and is_first_rank(self._config):
            is_prompt = not self._counted.peek(request)
            self._counted.put(request, True)
        match = partial(self._match_prefix, transfers=transfers, is_prompt=is_prompt)
        return self._guarded(_NOWHERE, keys, match)

    def load(self, pool: str, keys: Sequence[str], slots: Numbers) -> list[bool]:
        """Reads pages into `slots` (int64[keys * page tokens]), and returns which were read."""
        return self._masked(pool, keys, partial(PageStore.load, slots=slots))

    def save(
        self, pool: str, keys: Sequence[str], slots: Numbers, first_position: int
    ) -> list[bool]:
        """Stores pages from `slots`, and returns which are now stored."""
        save = partial(PageStore.save, slots=slots, first_position=first_position)
        return self._masked(pool, keys, save)

    def follow_hints(self, envelope: object, prefix: Sequence[str], keys: Sequence[str]) -> None:
        """Applies the `kv_hints` of a lookup of `keys`. `prefix` has the pages before `keys`."""
        # If ranks disagree about a hit, SGLang repeats the lookup with fewer keys and the same
        # envelope. Skip that repetition.
        if envelope is None or envelope is self._last_envelope or self._has_prefixes is False:
            return
        self._last_envelope = envelope
        self._guarded(None, [*prefix, *keys], partial(self._follow_hints, envelope, len(prefix)))

    def saved(
        self, pool: str, prefix: Sequence[str] | None, keys: Sequence[str], policy: str = _ALL_PAGES
    ) -> None:
        """After a `save`, touches the preceding pages `prefix` (if known) and extends KV leases."""
        if prefix is not None:
            self._has_prefixes = True
            self._guarded(None, [*prefix, *keys], partial(self._saved, pool, policy, len(prefix)))
        elif self._has_prefixes is None:
            self._has_prefixes = False
            self._log.warning(
                "SGLang stores pages without their prefix, so KV hints are ignored and a prompt's "
                "first pages may be evicted before its last: check that the extra config has "
                '"hicache_storage_pass_prefix_keys": true'
            )

    def load_flat(self, key: str, tensor: Any) -> bool:
        return self._guarded(False, [key], partial(self._flat, tensor, PageStore.load_into))

    def save_flat(self, key: str, tensor: Any) -> bool:
        return self._guarded(False, [key], partial(self._flat, tensor, PageStore.save_out_of))

    def clear(self) -> bool:
        """Drops every stored page, for every engine that uses these spaces."""
        done = [store.clear() for store in self._stores.values()]
        return all(done)

    def take_speeds(self) -> tuple[list[int], list[float], list[int], list[float]]:
        """Returns the page counts and GiB/s of loads, then of saves, since the previous call."""
        loads = [store.loads.take() for store in self._stores.values()]
        saves = [store.saves.take() for store in self._stores.values()]
        return (
            [pages for one in loads for pages in one[0]],
            [speed for one in loads for speed in one[1]],
            [pages for one in saves for pages in one[0]],
            [speed for one in saves for speed in one[1]],
        )

    def close(self) -> None:
        """Cancels the calls in flight and unregisters the pools. Closing twice has no effect."""
        stores, self._stores = self._stores, {}
        self._leases.close()
        self._connection.close()
        for store in stores.values():
            store.close()
        if stores:
            self._log.info(
                "disconnected from the cluster; counters: %s", dict(self.counters.totals())
            )

    # ------------------------------------------------------------------------ helpers

    def _masked(
        self, pool: str, keys: Sequence[str], call: Callable[[PageStore, Sequence[str]], Mask]
    ) -> list[bool]:
        store = self._stores.get(pool)
        if store is None:
            self.counters.add("pages_of_refused_pools", len(keys))
            return [False] * len(keys)
        return self._guarded([False] * len(keys), keys, lambda named: call(store, named).tolist())

    def _match_prefix(
        self, keys: Sequence[str], transfers: Sequence[Transfer], is_prompt: bool
    ) -> RestorablePrefix:
        main_store = self._stores.get(_KV)
        if main_store is None:
            self.counters.add("pages_of_refused_pools", len(keys))
            return _NOWHERE
        main = main_store.exist(keys, prompt=is_prompt)
        pages = prefix_of(main)
        others = []
        for transfer in transfers:
            if pages == 0:
                break
            if transfer.policy == _BLOCK_GROUPS:
                continue  # This policy never limits a hit. SGLang treats the pool as not stored.
            if transfer.policy not in (_ALL_PAGES, _TRAILING_PAGES):
                self.disable(f"pool {transfer.pool} has the unknown hit policy {transfer.policy}")
                return _NOWHERE
            store = self._stores.get(transfer.pool)
            stored = np.zeros(pages, np.bool_) if store is None else store.exist(keys[:pages])
            trailing = max(1, transfer.keys) if transfer.policy == _TRAILING_PAGES else None
            others.append(PoolPages(transfer.pool, stored, trailing))
        prefix = restorable_prefix(main, others)
        usable = keys[: prefix.pages]
        if is_prompt:
            main_store.count_prompt(len(keys), prefix.pages)
        main_store.prefetch(usable)
        for other in others:
            if (store := self._stores.get(other.name)) is not None:
                store.prefetch(usable[-(other.trailing or 0) :])
        return prefix

    def _follow_hints(self, envelope: object, cached: int, keys: Sequence[str]) -> None:
        hints = self._reader.read(envelope)
        if keys:
            self._hinted.looked_up(hints, list(self._stores), keys)
        if hints.prefetch:
            for store in list(self._stores.values()):
                store.prefetch(keys[:cached])

    def _saved(self, pool: str, policy: str, first: int, keys: Sequence[str]) -> None:
        store = self._stores.get(pool)
        if store is None or first == len(keys):
            return
        if policy == _ALL_PAGES:
            store.touch_prefix(keys[:first], keys[-1])
        self._hinted.saved(pool, keys[first - 1] if first else None, keys[first:])

    def _locate(self, pool: str, keys: Sequence[str]) -> list[tuple[SpaceHandle, list[bytes]]]:
        store = self._stores.get(pool)
        return [] if store is None else store.locate(keys)

    def _handles(self) -> list[SpaceHandle]:
        return [it for store in list(self._stores.values()) if (it := store.handle()) is not None]

    def _flat(
        self, tensor: Any, move: Callable[[PageStore, str, HostPages], bool], keys: Sequence[str]
    ) -> bool:
        store = self._stores.get(_KV)
        if store is None:
            return False
        page = HostPages(layout_of_flat_page(tensor, store.page_bytes), CLOSE_S, transient=True)
        try:
            return move(store, keys[0], page)
        finally:
            page.close()

    def _guarded(self, otherwise: T, keys: Sequence[str], call: Callable[[Sequence[str]], T]) -> T:
        """Calls `call` with the keys salted for the current weights. Returns `otherwise` on any
        error, because an exception would kill a thread that SGLang never restarts."""
        generation = None if self._disabled else self._generation()
        if generation is None:
            return otherwise
        try:
            result = call([_salted(generation, key) for key in keys] if generation else keys)
        except HoldfastError as error:
            self.counters.add(f"calls_refused/{type(error).__name__}")
        except Exception:
            self.counters.add("faults")
            self._faults += 1
            if self._faults == 1:
                self._log.exception(
                    "unexpected error in the Holdfast backend, treated as a miss; further ones "
                    "are only counted"
                )
        else:
            if self._generation() == generation:
                return result
        return otherwise

    def _generation(self) -> str | None:
        generation = self._tracker.generation(self._weights_in_use())
        if generation is None:
            self.counters.add("calls_refused/weights_changed")
            if not self._paused:
                self._log.warning(
                    "the engine's weights have changed: no page is stored or loaded until the "
                    "new weights are hashed and the engine's cache is flushed, or until a restart"
                )
        self._paused = generation is None
        return generation


def _salted(generation: str, key: str) -> str:
    return hashlib.sha256(f"{generation} {key}".encode()).hexdigest()


@dataclass(frozen=True, slots=True, eq=False)
class PoolPages:
    """The pages of a prefix that an auxiliary pool has stored."""

    name: str
    stored: Mask
    """For each page of the prefix, whether it is stored."""
    trailing: int | None
    """How many final pages of a prefix the pool needs, or None if it needs all."""


@dataclass(frozen=True, slots=True)
class RestorablePrefix:
    """The prefix lengths that can be restored."""

    pages: int
    """The length of the longest prefix that every pool can restore."""
    by_pool: dict[str, int]
    """The longest prefix that each pool could restore alone. Pools with none are left out."""
    restorable: list[int]
    """Every length of a prefix that can be restored, ascending."""


_NOWHERE = RestorablePrefix(0, {}, [])


def prefix_of(stored: Mask) -> int:
    """Returns the number of stored pages before the first missing one."""
    return len(stored) if stored.all() else int(np.argmin(stored))


def restorable_prefix(main: Mask, others: Sequence[PoolPages]) -> RestorablePrefix:
    """Returns the prefix lengths that the main pool and all `others` can restore.

    `main` says for each page whether the main pool has stored it.
    """
    pages = prefix_of(main)
    lengths = np.arange(1, pages + 1)
    usable = np.ones(pages, np.bool_)
    by_pool = {"kv": pages} if pages else {}
    for pool in others:
        fits = _fits(pool, lengths)
        if fits.any():
            by_pool[pool.name] = int(lengths[fits][-1])
        usable &= fits
    restorable = [int(length) for length in lengths[usable]]
    return RestorablePrefix(restorable[-1] if restorable else 0, by_pool, restorable)


def _fits(pool: PoolPages, lengths: npt.NDArray[np.int64]) -> Mask:
    """Returns for each of `lengths` whether the pool can restore a prefix of that many pages."""
    if pool.trailing is None:
        within: Mask = lengths <= prefix_of(pool.stored)
        return within
    before = np.concatenate(([0], np.cumsum(~pool.stored)))
    first = np.maximum(0, lengths - max(1, pool.trailing))
    whole: Mask = before[lengths] == before[first]
    return whole
