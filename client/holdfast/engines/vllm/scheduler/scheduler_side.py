"""Looks blocks up and plans the loads and saves of each step."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial

import numpy as np
import numpy.typing as npt

from holdfast.engines._core.connection import Connection
from holdfast.engines.vllm.model.lora import Adapters
from holdfast.engines.vllm.scheduler.block_lookup import Lookup
from holdfast.engines.vllm.scheduler.cost_model import CostModel
from holdfast.engines.vllm.scheduler.generation import Generation
from holdfast.engines.vllm.scheduler.groups import KvGroup, is_plain, longest_hit, stored_groups
from holdfast.engines.vllm.scheduler.holds import BlockPool, Holds, KnownKeys
from holdfast.engines.vllm.scheduler.prompt_counter import PromptCounter
from holdfast.engines.vllm.scheduler.record import (
    BoundaryState,
    EngineRequest,
    Hashing,
    Record,
    skips_reading,
)
from holdfast.engines.vllm.scheduler.save_planner import SavePlanner
from holdfast.engines.vllm.scheduler.sessions import Sessions
from holdfast.engines.vllm.scheduler.spaces import Spaces
from holdfast.engines.vllm.scheduler.warmer import Warmer
from holdfast.engines.vllm.settings import VllmSettings
from holdfast.engines.vllm.step import Blocks, Load, Report, Step

BlockTable = Sequence[Sequence[int]]
"""The ids of a request's blocks, by KV group."""
_LOOKUP_S = 5.0
"""A lookup result that is older than this is refreshed before it is used."""
_QUEUEING_S = 0.002
"""How long `may_load` waits for a lookup. It waits because vLLM asks only once per request, and
answering True for a request without hits delays the loads of later requests."""
_FAILED_S = 30.0
_FAILED_MAX = 65_536
_STORED_S = 300.0
_STORED_MAX = 262_144
_EVENTS_MAX = 4_096
SAVE_PARAMETER = "holdfast_save"
"""The key in `kv_transfer_params` that a request sets to false to opt out of saving its blocks."""


class SchedulerSide:
    """Runs in the engine's scheduler. Only `may_load` and a check of the weights wait."""

    def __init__(
        self,
        settings: VllmSettings,
        connection: Connection,
        groups: Sequence[KvGroup],
        align: int,
        hashing: Hashing,
        workers: int,
        clock: Callable[[], float] = time.monotonic,
        *,
        reuses_blocks: bool = True,
        speculates: bool = False,
    ) -> None:
        """Hits are multiples of `align` tokens, and all `workers` report on each save.
        `reuses_blocks` and `speculates` say whether the engine has a cache of prefixes or of media
        embeddings, and whether it uses speculative decoding."""
        self.weights = Generation(
            connection, hashes=settings.share_after_reset, reuses_blocks=reuses_blocks
        )
        self.spaces = Spaces(connection, self.weights)
        # Synchronous loads are unsafe with several workers. If one worker's load failed, the others
        # would still store KV that was computed from its bad blocks.
        self._asynchronous = settings.load == "async" or not is_plain(groups) or workers > 1
        # A step must compute at least one token, so a hit may have to leave out the last token.
        # After an asynchronous load, vLLM does that itself. But by then it has allocated the blocks
        # that the following token needs, and those suffice only if all groups have full attention.
        self._last_token_is_left = not self._asynchronous or any(
            group.kind != "full" for group in groups
        )
        self._counters = connection.counters
        self._groups = stored_groups(groups)
        self._align = align
        self._hashing = hashing
        self._clock = clock
        self._records: dict[str, Record] = {}
        self._stored = KnownKeys(_STORED_MAX, _STORED_S, clock)
        self._failed = KnownKeys(_FAILED_MAX, _FAILED_S, clock)
        self._holds = Holds(workers, settings.save_bytes_max, clock)
        self._saves = SavePlanner(
            self._groups,
            align,
            hashing.tokens,
            self.spaces,
            self._holds,
            self._stored,
            self._failed,
            connection.counters,
        )
        self._saving = settings.save
        self._speculates = speculates
        self._lookup_s = settings.lookup_deadline_ms / 1000
        self._adapters = Adapters(connection.counters, connection.log)
        self._cost_model = CostModel(settings.load_policy == "always", connection.counters, clock)
        self._sessions = Sessions(settings, connection, self.spaces, self._holds, clock)
        self._warmer = Warmer(
            self._groups, align, hashing.tokens, self.spaces, self._holds, self._cost_model
        )
        self._prompts = PromptCounter(self._groups, align, self.spaces)
        self._loads: list[Load] = []
        self._newly_stored: deque[tuple[EngineRequest, Blocks]] = deque(maxlen=_EVENTS_MAX)
        self._step = 0
        self._epoch = 0
        self._generation = 0

    # ------------------------------------------------------------------------ requests

    def bind(self, pool: BlockPool) -> None:
        self._holds.bind(pool)

    def arrived(self, request: EngineRequest) -> None:
        record = Record(request, self._clock())
        record.hashes_max = self._hashing.hashes_max(request)
        parameters = getattr(request, "kv_transfer_params", None)
        if isinstance(parameters, Mapping):
            record.stores = parameters.get(SAVE_PARAMETER, True) is True
        record.hints = self._sessions.hints_of(record)
        self._records[request.request_id] = record
        self._ask(record)

    def matched(self, request: EngineRequest, computed: int) -> tuple[int | None, bool]:
        """Returns how many tokens can be loaded after the engine's own `computed` ones (None while
        the lookup is pending), and whether the load is asynchronous."""
        # Note the use even for a miss, since another connector may fill the request's blocks.
        self._use_weights()
        record = self._records.get(request.request_id)
        if record is None or skips_reading(request):
            return 0, False
        if record.load_failed and record.offered is not None:
            # After a failed load, the engine had no room for the next offer. Stop offering: vLLM
            # still counts the failed load's blocks as used, so a long prompt would wait forever.
            record.loads = False
        record.offered, record.cached_tokens = None, computed
        if not record.loads:
            return 0, False
        if record.lookup is None or self._is_old(record, record.lookup):
            if self._ends_at(record, computed):
                return 0, False
            self._ask(record)
        if record.lookup is None:
            late = self._clock() - record.arrived_at >= self._lookup_s
            return (None if record.waits and not late else 0), False
        if not record.lookup.done():
            return None, False
        record.asked_again = False
        self._warmer.warm(record, computed)
        tokens = self._hit(record, record.lookup, computed) - computed
        if tokens <= 0 or not self._cost_model.offers(tokens):
            return 0, False
        record.offered = (computed, tokens)
        return tokens, self._asynchronous

    def may_load(self, request: EngineRequest) -> bool:
        """Whether `matched` may yet offer an asynchronous load for a request that is queued."""
        record = self._records.get(request.request_id)
        if record is None or not (self._asynchronous and record.loads) or skips_reading(request):
            return False
        if record.lookup is None:
            return record.waits
        record.lookup.wait(_QUEUEING_S)
        is_open = not record.lookup.done() or self._is_old(record, record.lookup)
        return is_open or self._hit(record, record.lookup, 0) > 0

    def allocated(self, request: EngineRequest, table: BlockTable, tokens: int) -> None:
        """Plans the load of `tokens` offered tokens, for which the engine has allocated blocks."""
        record = self._records.get(request.request_id)
        if tokens <= 0 or record is None or record.offered is None or record.lookup is None:
            return
        computed, offered = record.offered
        record.offered = None
        assert tokens <= offered, (
            f"vLLM asked to load {tokens} tokens, but the connector reported {offered}"
        )
        blocks = [
            part
            for group in self._groups
            for part in self._parts(group, record.lookup, table, computed, computed + tokens)
        ]
        record.loading = tokens
        record.scheduled = False
        self._loads.append(Load(request.request_id, tuple(blocks), adapter=record.adapter))

    def finished(self, request: EngineRequest, table: BlockTable) -> None:
        """Plans a finished request's last saves and its hints. It still owns its blocks here."""
        record = self._records.pop(request.request_id, None)
        if record is None:
            return
        if record.lookup is not None:
            record.lookup.cancel()
            record.lookup = None
        if record.scheduled and not record.loading and self._may_save(record):
            self._saves.plan(record, request.num_computed_tokens, lambda: table, last=True)
        if record.stopped:
            self._saves.count_rest(record, request.num_computed_tokens)
        if record.hints.leases:
            named = self._groups if self._salted(record) else ()
            blocks = {group.number: self._saves.keys(group, record) for group in named}
            self._sessions.finished(record.hints, blocks)
        self._adapters.forget(request.request_id)

    # ------------------------------------------------------------------------ steps

    def step(
        self,
        scheduled: Mapping[str, int],
        table_of: Callable[[str], BlockTable],
        states: Mapping[str, Sequence[BoundaryState]],
    ) -> Step:
        """Returns the workers' instructions for a step. `scheduled` has each request's tokens.

        `states` has each request's recurrent states that are final after this step.
        """
        if scheduled:
            self._use_weights()
        for name, tokens in scheduled.items():
            record = self._records.get(name)
            if record is not None:
                record.scheduled = True
                self._prompts.scheduled(record)
                if self._may_save(record):
                    computed = record.request.num_computed_tokens + tokens
                    self._saves.plan(record, computed, partial(table_of, name))
        for name, offered in states.items():
            record = self._records.get(name)
            if record is not None and self._may_save(record):
                self._saves.plan_states(record, self._final(record, offered))
        self._warmer.poll()
        self._step += 1
        self._cost_model.step_begins(self._step, scheduled)
        loads, self._loads = tuple(self._loads), []
        return Step(
            number=self._step,
            epoch=self._epoch,
            checks=self.weights.checks,
            generation=self._generation,
            spaces=self.spaces.take_untold(),
            loads=loads,
            wait=bool(loads) and not self._asynchronous,
            saves=self._holds.take_unsent(),
            cancelled=self._holds.take_cancelled(),
        )

    def heard(self, report: Report | None) -> None:
        """Handles the end of a step, with the workers' merged report if there is one."""
        self._cost_model.step_ended(None if report is None else report.step)
        if report is None:
            return
        if report.poisoned:
            self._poisoned()
        for name, keys in report.failed.items():
            self._load_failed(name, keys)
        for name, seconds in report.loaded.items():
            self._loaded(name, seconds)
        if report.replaced_after >= self.weights.checks and not self.weights.is_doubted:
            self.weights.disown()  # Only the workers noticed, so a step may have used any weights.
            self._renew()
        for path in report.changed_adapters:
            self._adapters.distrust(path)
        for number, saved in report.saved.items():
            reported = self._holds.heard(number, saved)
            if reported is not None:
                request = reported[0].request
                self._newly_stored.extend((request, part) for part in self._saves.ended(*reported))
        self._sessions.advance()

    def take_stored(self) -> list[tuple[EngineRequest, Blocks]]:
        stored = list(self._newly_stored)
        self._newly_stored.clear()
        return stored

    @property
    def generation(self) -> int:
        """A counter that increases with each reset of the connector and each change of the keys."""
        return self._generation

    @property
    def busy(self) -> bool:
        """Whether saves are unfinished, so that the engine must keep stepping to collect them."""
        return self._holds.busy

    def frees_blocks_soon(self) -> bool:
        """Whether saves that are about to end hold blocks which no request uses."""
        return self._holds.frees_soon()

    def release_all(self) -> None:
        """Cancels all saves and frees their blocks at once, before the engine resets its cache."""
        blocks = self._holds.release_all()
        self._counters.add("save_blocks_dropped/engine_reset", blocks)
        self._sessions.advance()

    def close(self) -> None:
        self._adapters.close()
        self._sessions.close()

    def doubt(self) -> None:
        """Has the weights checked before the engine computes again."""
        if self.weights.doubt():
            self._renew()

    def emptied(self) -> None:
        """Handles a reset of the engine's prefix cache, which may follow an unseen update."""
        self.weights.emptied()
        self.doubt()

    def reset(self) -> None:
        """Handles a reset of the connector, which also ends the loads in flight."""
        self._generation += 1
        self.doubt()

    # ------------------------------------------------------------------------ helpers

    def _use_weights(self) -> None:
        if self.weights.check():
            self._renew()
        self.weights.used()

    def _renew(self) -> None:
        """Forgets everything that was found or planned under the previous keys."""
        self._generation += 1
        self._loads = [replace(load, outdated=True) for load in self._loads]
        self._saves.renew()
        self._stored.clear()
        self._failed.clear()
        for record in self._records.values():
            # Stop saving a running request, whose new blocks depend on KV from the old weights.
            record.stopped = bool(record.request.num_computed_tokens or record.loading)
            record.lookup = record.offered = None
            record.arrived_at = self._clock()
            if not record.stopped:
                record.saved.clear()

    def _poisoned(self) -> None:
        """Starts a new `Step.epoch` after a forward pass ran on blocks that failed to load. Unsent
        saves may contain that pass's bad output. They are dropped, because workers would accept
        them in the new epoch."""
        self._epoch += 1
        if dropped := self._holds.drop_unsent():
            self._counters.add("save_blocks_dropped/after_failed_load", dropped)
            for record in self._records.values():
                record.saved.clear()

    def _ask(self, record: Record) -> None:
        record.asked_again = record.lookup is not None
        record.lookup = None
        # Read `opening` once, and before the handles, because the spaces may open at any moment.
        record.waits = self.spaces.opening
        handles = self.spaces.handles()
        if record.waits or not handles or not record.hashes:
            return
        salted = self._salted(record)
        record.waits = salted is None
        if salted:
            keys = {group.number: self._saves.keys(group, record) for group in self._groups}
            places = {
                it.number: [
                    at for at in range(len(keys[it.number])) if it.serves_hits(at, self._align)
                ]
                for it in self._groups
            }
            prompt_group = self._prompts.prompt_group(record)
            record.lookup = Lookup(handles, keys, places, self._clock(), prompt_group)
            self._warmer.asked(record)

    def _ends_at(self, record: Record, computed: int) -> bool:
        """Returns whether the next block recently failed to load, which makes a lookup useless."""
        for group in self._groups:
            if group.kind == "full":
                place = computed // group.block_tokens
                next_key = self._saves.keys(group, record, place, place + 1)
                if any((group.number, key) in self._failed for key in next_key):
                    return True
        return False

    def _salted(self, record: Record) -> bool | None:
        """Returns whether the adapter's salt is known or not needed, or None while it is hashed."""
        adapter = record.request.lora_request
        if adapter is None or record.salt is not None:
            return True
        salt = self._adapters.salt(adapter.lora_path, record.request.request_id)
        if not salt.done():
            return None
        record.salt = salt.result()
        return record.salt is not None

    def _is_old(self, record: Record, lookup: Lookup) -> bool:
        if record.asked_again or not lookup.done():
            return False
        if not lookup.asked:
            return True
        first = self._groups[0]
        ratio = first.block_tokens // self._hashing.tokens
        grown = record.hashes // ratio > len(lookup.keys[first.number])
        return grown or self._clock() - lookup.asked_at > _LOOKUP_S

    def _hit(self, record: Record, lookup: Lookup, computed: int) -> int:
        found = [self._found(group, lookup) for group in self._groups]
        limit = record.request.num_tokens - (1 if self._last_token_is_left else 0)
        return longest_hit(self._groups, found, computed, limit, self._align)

    def _found(self, group: KvGroup, lookup: Lookup) -> npt.NDArray[np.bool_]:
        found = lookup.found(group.number)
        for place in lookup.places[group.number]:
            block = (group.number, lookup.keys[group.number][place])
            if not found[place]:
                self._stored.discard(block)
            elif block in self._failed:
                found[place] = False
            else:
                self._stored.add(block)
        return found

    def _parts(
        self, group: KvGroup, lookup: Lookup, table: BlockTable, computed: int, end: int
    ) -> list[Blocks]:
        first, last = computed // group.block_tokens, end // group.block_tokens
        keys, ids = lookup.keys[group.number], table[group.number]
        # Load every allocated block, because the engine will treat them all as computed.
        places = [place for place in range(first, last) if not self._holds.is_null(ids[place])]
        if not places:
            return []
        return [
            Blocks(
                group.number,
                tuple(keys[place] for place in places),
                tuple(ids[place] for place in places),
                places[0],
            )
        ]

    def _final(self, record: Record, states: Sequence[BoundaryState]) -> Sequence[BoundaryState]:
        """Returns the states that will not change. With speculative decoding, the engine moves the
        accepted draft's state into place later, so only states inside the prompt are final."""
        if not self._speculates:
            return states
        return [state for state in states if state.tokens < record.request.num_prompt_tokens]

    def _may_save(self, record: Record) -> bool:
        able = self._saving and record.stores and not record.stopped and self._holds.bound
        return able and bool(self._salted(record))

    def _loaded(self, name: str, seconds: float) -> None:
        record = self._records.get(name)
        if record is not None and record.loading:
            self._cost_model.loaded(record.loading, seconds)
            record.loading = 0

    def _load_failed(self, name: str, keys: Sequence[tuple[int, bytes]]) -> None:
        for key in keys:
            self._failed.add(key)
            self._stored.discard(key)
        record = self._records.get(name)
        if record is not None:
            record.loading, record.load_failed = 0, True
            record.lookup = None
            record.saved.clear()
