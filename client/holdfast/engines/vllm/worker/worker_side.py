"""Moves blocks between a worker's KV cache and the cluster."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

import numpy as np

from holdfast.engines._core.connection import Connection
from holdfast.engines._core.space_handle import SpaceHandle
from holdfast.engines.vllm.model.heads import KvShard
from holdfast.engines.vllm.model.loaded_adapters import AdapterPins, LoadedAdapters
from holdfast.engines.vllm.step import Adapter, Blocks, Load, Report, Save, Saved, SpaceNames, Step
from holdfast.engines.vllm.worker.kv_memory import KvMemory, Moving
from holdfast.engines.vllm.worker.retried import Deferred, Retried


@dataclass(slots=True)
class Received:
    """The loads that have ended since the last `receive`, as the engine expects them."""

    requests: set[str] = field(default_factory=set)
    """The requests whose loads have ended, so that the engine may use their blocks."""
    failed: set[str] = field(default_factory=set)
    """The requests with at least one block that failed to load."""
    invalid_blocks: set[int] = field(default_factory=set)
    """The engine's ids of the blocks that failed to load."""


@dataclass(slots=True)
class _Loading:
    load: Load
    moving: list[tuple[Blocks, Moving]]
    unwanted: bool = False
    outdated: bool = False
    """Whether the load must fail, because the weights have changed or its memory was unmapped."""

    def cancel(self) -> None:
        for _, moving in self.moving:
            moving.cancel()


@dataclass(slots=True)
class _Saving:
    save: Save
    moving: list[list[Moving]]
    """For each `Blocks` of the save, one transfer per KV shard that this worker stores."""

    def done(self) -> bool:
        # Poll every transfer, without short-circuiting, because polling is what starts them.
        return all([moving.done() for shards in self.moving for moving in shards])  # noqa: C419

    def cancel(self) -> None:
        for shards in self.moving:
            for moving in shards:
                moving.cancel()


class WorkerSide:
    """The connector in a worker's process. It waits only for loads that a forward pass needs."""

    def __init__(
        self,
        connection: Connection,
        memory: KvMemory,
        shards: Sequence[KvShard],
    ) -> None:
        self.adapters = LoadedAdapters()
        self.pins: AdapterPins | None = None
        """Keeps LoRA adapters in memory for loaded requests. None if the engine serves none."""
        self._connection = connection
        self._memory = memory
        self._is_asleep = False
        if memory.gpu is not None:
            connection.prefer_gpu(memory.gpu)
        connection.will_use(memory.regions)
        self._shards: dict[int, list[KvShard]] = {}
        for shard in shards:
            self._shards.setdefault(shard.group, []).append(shard)
        self._handles: dict[int, list[tuple[KvShard, SpaceHandle]]] = {}
        self._loading: dict[str, _Loading] = {}
        self._saving: list[_Saving] = []
        self._received = Received()
        self._report = Report(0)
        self._poisoned = -1
        self._checks = 0
        self._replaced_after = -1
        self._generation = 0

    def weights_changed(self) -> None:
        """Fails the loads in flight after the weights were replaced between two steps. Further
        loads and saves are refused until the scheduler side has checked the weights."""
        self._report.replaced_after = self._replaced_after = self._checks
        self._fail_loads()

    def begin(self, step: Step) -> None:
        """Prepares for a step, before it touches any block. A second call has no effect."""
        if step.number == self._report.step:
            return
        self._report.step, self._checks = step.number, step.checks
        for saving in self._saving:
            if saving.save.number in step.cancelled:
                saving.cancel()
        if step.generation > self._generation:
            self._generation = step.generation
            self._fail_loads()
        if step.spaces is not None:
            self._open(step.spaces)
        for group, block in step.cleared:
            for shard in self._shards.get(group, ()):
                if shard.writes:
                    self._memory.clear(group if shard.pages is None else shard.pages, block)

    def load(self, step: Step) -> None:
        """Starts the step's loads, and waits for them if its forward pass needs them."""
        for load in step.loads:
            mine = [part for part in load.blocks if part.group in self._shards]
            outdated = load.outdated or step.checks <= self._replaced_after or self._is_asleep
            outdated = outdated or not self._pin(load) or not self._has(load.adapter)
            moving = [] if outdated else [(part, it) for part in mine for it in self._load(part)]
            self._loading[load.request] = _Loading(load, moving, outdated=outdated)
        if step.wait:
            for load in step.loads:
                self._end_load(self._loading.pop(load.request), step.epoch)

    def save(self, step: Step) -> None:
        """Starts the step's saves, after its forward pass."""
        for save in step.saves:
            if step.checks <= self._replaced_after:
                self._give_up(save, "weights_changed")
            elif self._is_asleep:
                self._give_up(save, "engine_reset", retry=False)
            elif step.epoch <= self._poisoned:
                self._give_up(save, "after_failed_load")
            elif not self._has(save.adapter):
                self._give_up(save, "adapter_changed", retry=False)
            else:
                self._saving.append(_Saving(save, [self._save(part) for part in save.blocks]))

    def receive(self, ended: set[str]) -> Received:
        """Cancels the loads of the finished requests `ended`, and returns all ended loads."""
        if self.pins is not None:
            self.pins.release(ended)
        for name in ended & self._loading.keys():
            loading = self._loading[name]
            loading.unwanted = True
            loading.cancel()
        for name, loading in list(self._loading.items()):
            if all(moving.done() for _, moving in loading.moving):
                del self._loading[name]
                self._received.requests.add(name)
                self._end_load(loading, None)
        received, self._received = self._received, Received()
        return received

    def report(self) -> Report:
        for saving in list(self._saving):
            if saving.done():
                self._saving.remove(saving)
                self._end_save(saving)
        report, self._report = self._report, Report(self._report.step)
        return report

    def unregister(self) -> None:
        """Cancels all transfers before the engine unmaps its KV cache to sleep. They are reported
        after it wakes. Raises DeadlineExceeded if the memory is still in use."""
        self._is_asleep = True
        self._fail_loads()
        for saving in self._saving:
            saving.cancel()
        self._memory.unregister()

    def restore(self) -> None:
        if self._is_asleep:
            self._memory.restore()
            self._connection.will_use(self._memory.regions)
            self._is_asleep = False

    def close(self) -> None:
        """Cancels loads, waits for saves until their deadlines, and unregisters the memory."""
        for loading in self._loading.values():
            loading.cancel()
        for saving in self._saving:
            self._end_save(saving)
        self._saving.clear()
        self._connection.close()
        self._memory.close()

    # ------------------------------------------------------------------------ helpers

    def _open(self, spaces: SpaceNames) -> None:
        def handle_of(shard: KvShard) -> SpaceHandle:
            named = spaces[shard.identity]
            return self._connection.open(*named, shard.block_bytes, readers=shard.readers)

        for group, shards in self._shards.items():
            self._handles[group] = [
                (shard, handle_of(shard))
                for whole in shards
                for shard in ((whole,) if whole.identity in spaces else whole.cut)
            ]

    def _pin(self, load: Load) -> bool:
        """Pins the load's LoRA adapter, if it has one. Returns False if it cannot be read."""
        if self.pins is None or load.adapter is None:
            return True
        try:
            self.pins.pin(load.request, load.adapter.request)
        except Exception as error:  # vLLM raises it again when it reads the adapter.
            self._connection.counters.add("adapters_unread")
            self._connection.log.warning(
                "adapter %s could not be read: %s", load.adapter.path, error
            )
            return False
        return True

    def _has(self, adapter: Adapter | None) -> bool:
        if adapter is None:
            return True
        from_path = self.pins is None or self.pins.is_from_path(adapter.request)
        if from_path and self.adapters.agrees(adapter):
            return True
        self._report.changed_adapters.add(adapter.path)
        return False

    def _fail_loads(self) -> None:
        """Cancels all loads in flight, and marks their blocks as unusable."""
        for loading in self._loading.values():
            loading.outdated = True
            loading.cancel()

    def _load(self, part: Blocks) -> list[Moving]:
        return [self._moving(self._memory.load, *each, part) for each in self._handles[part.group]]

    def _save(self, part: Blocks) -> list[Moving]:
        # Do not wait for the space during an outage, which would only keep the blocks held.
        move = partial(self._moving, self._memory.save, waits=not self._connection.breaker.failing)
        return [
            Retried(partial(move, shard, handle), part, handle.save_s)
            for shard, handle in self._handles.get(part.group, ())
            if shard.writes
        ]

    def _moving(
        self,
        move: Callable[[SpaceHandle, Blocks], Moving],
        shard: KvShard,
        handle: SpaceHandle,
        part: Blocks,
        *,
        waits: bool = True,
    ) -> Moving:
        """Starts a transfer. With `waits`, it is deferred while its space is not open."""
        start = partial(
            move, handle, part if shard.pages is None else replace(part, group=shard.pages)
        )
        if handle.ready or not waits:
            return start()
        return Deferred(handle, start, self._connection.settings.lookup_deadline_ms / 1000)

    def _end_load(self, loading: _Loading, epoch: int | None) -> None:
        """Reports a load's outcome. `epoch` is the step's epoch, or None for an asynchronous
        load."""
        lost: list[tuple[int, bytes]] = []
        invalid: set[int] = set()
        seconds = 0.0
        for part, moving in loading.moving:
            outcome = moving.outcome()
            seconds = max(seconds, outcome.seconds)
            for place in np.flatnonzero(~outcome.good):
                lost.append((part.group, part.keys[place]))
                invalid.add(part.ids[place])
        if loading.outdated or not self._has(loading.load.adapter):
            mine = [part for part in loading.load.blocks if part.group in self._shards]
            lost = [(part.group, key) for part in mine for key in part.keys]
            invalid = {each for part in mine for each in part.ids}
        request = loading.load.request
        if loading.unwanted:
            return
        if not lost:
            self._report.loaded[request] = seconds
            return
        self._received.failed.add(request)
        self._received.invalid_blocks |= invalid
        self._report.failed[request] = tuple(dict.fromkeys(lost))
        if epoch is not None:
            self._poisoned = epoch
            self._report.poisoned = True

    def _give_up(self, save: Save, why: str, *, retry: bool = True) -> None:
        """Drops a save whose bytes may be wrong. With `retry`, its blocks may be saved later."""
        kept = (0,) * len(save.blocks)
        self._report.saved[save.number] = Saved(1, kept, poisoned=retry)
        blocks = sum(len(part.keys) for part in save.blocks)
        self._connection.counters.add(f"save_blocks_dropped/{why}", blocks)

    def _end_save(self, saving: _Saving) -> None:
        kept = tuple(
            min((moving.outcome().prefix for moving in shards), default=len(part.keys))
            for part, shards in zip(saving.save.blocks, saving.moving, strict=True)
        )
        self._report.saved[saving.save.number] = Saved(1, kept)
