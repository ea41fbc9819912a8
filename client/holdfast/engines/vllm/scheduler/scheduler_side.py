"""Looks blocks up and plans the loads and saves of each step."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from typing import Any

from holdfast.engines._core.connection import Connection
from holdfast.engines.vllm.model.lora import Adapters
from holdfast.engines.vllm.scheduler.block_lookup import Lookup
from holdfast.engines.vllm.scheduler.cost_model import CostModel
from holdfast.engines.vllm.scheduler.generation import Generation
from holdfast.engines.vllm.scheduler.groups import KvGroup, is_plain, stored_groups
from holdfast.engines.vllm.scheduler.handovers import Handovers
from holdfast.engines.vllm.scheduler.hit_finder import HitFinder
from holdfast.engines.vllm.scheduler.holds import BlockPool, Holds
from holdfast.engines.vllm.scheduler.prompt_counter import PromptCounter
from holdfast.engines.vllm.scheduler.record import (
    BlockTable,
    BoundaryState,
    EngineRequest,
    Hashing,
    Record,
    skips_reading,
)
from holdfast.engines.vllm.scheduler.save_planner import SavePlanner
from holdfast.engines.vllm.scheduler.sessions import Sessions
from holdfast.engines.vllm.scheduler.shared_loads import SharedLoads
from holdfast.engines.vllm.scheduler.spaces import Spaces
from holdfast.engines.vllm.scheduler.tails import Tails
from holdfast.engines.vllm.scheduler.warmer import Warmer
from holdfast.engines.vllm.settings import VllmSettings
from holdfast.engines.vllm.step import Blocks, Load, Report, Step

_LOOKUP_S = 5.0
"""A lookup result that is older than this is refreshed before it is used."""
_QUEUEING_S = 0.002
"""How long `may_load` waits for a lookup. It waits because vLLM asks only once per request, and
answering True for a request without hits delays the loads of later requests."""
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
        role: str | None = None,
    ) -> None:
        """Hits are multiples of `align` tokens, and all `workers` report on each save.
        `reuses_blocks` and `speculates` say whether the engine has a cache of prefixes or of media
        embeddings, and whether it uses speculative decoding. For `role`, see `Handovers`."""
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
        leaves_last_token = not self._asynchronous or any(it.kind != "full" for it in groups)
        self._counters = connection.counters
        self._groups = groups = stored_groups(groups)
        self._hashing = hashing
        self._clock = clock
        self._records: dict[str, Record] = {}
        self._holds = Holds(workers, settings.save_bytes_max, clock)
        parts = self.spaces, self._holds
        self._saves = SavePlanner(groups, align, hashing.tokens, *parts, self._counters, clock)
        self._tails = Tails(groups, align, hashing, *parts, self._saves)
        self._hits = HitFinder(
            groups, align, *parts, self._saves, self._tails, clock, leaves_last_token
        )
        self.shared_loads = SharedLoads(groups, align, hashing.tokens)
        self._saving = settings.save
        self._speculates = speculates
        self._lookup_s = settings.lookup_deadline_ms / 1000
        self._adapters = Adapters(connection.counters, connection.log)
        self._cost_model = CostModel(settings.load_policy == "always", connection.counters, clock)
        self._sessions = Sessions(settings, connection, *parts, clock)
        # Handovers have their own queue, so that their many calls do not delay those of sessions.
        self._leases = Sessions(settings, connection, *parts, clock)
        self._handovers = Handovers(
            settings, role, connection, groups, self.spaces, self._saves, self._tails, self._leases,
            clock,
        )  # fmt: skip
        self._warmer = Warmer(groups, align, hashing.tokens, *parts, self._cost_model)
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
        parameters = parameters if isinstance(parameters, Mapping) else {}
        record.stores = parameters.get(SAVE_PARAMETER, True) is True
        self._handovers.arrived(record, parameters)
        record.hints = self._sessions.hints_of(record)
        self._records[request.request_id] = record
        self._ask(record)

    def matched(self, request: EngineRequest, computed: int) -> tuple[int | None, bool]:
        """Returns how many tokens can be loaded after the engine's own `computed` ones (None while
        the lookup is pending), and whether the load is asynchronous."""
        # Note the use even for a miss, since another connector may fill the request's blocks.
        self._use_weights()
        record = self._records.get(request.request_id)
        if record is None:
            return 0, False
        record.scheduled = False  # vLLM asks only for a request that has no blocks.
        record.clean.clear()
        if skips_reading(request):
            return 0, False
        if record.load_failed and record.offered is not None:
            # After a failed load, the engine had no room for the next offer. Stop offering: vLLM
            # still counts the failed load's blocks as used, so a long prompt would wait forever.
            record.loads = False
        record.offered, record.cached_tokens = None, computed
        if not record.loads:
            return 0, False
        if self.shared_loads.waits(request, computed):
            return None, False
        end = self._hit(record, computed)
        if end is None:
            return None, False
        tokens = end - computed
        # A decoder that computed a long prompt would stall the other requests' tokens.
        if tokens <= 0 or not (
            self._handovers.is_expected(record) or self._cost_model.offers(tokens)
        ):
            return 0, False
        record.offered = (computed, tokens)
        return tokens, self._asynchronous

    def may_load(self, request: EngineRequest) -> bool:
        """Whether `matched` may yet offer an asynchronous load for a request that is queued."""
        record = self._records.get(request.request_id)
        if record is None or not (self._asynchronous and record.loads) or skips_reading(request):
            return False
        if record.lookup is None or self._handovers.is_expected(record):
            return record.waits or record.lookup is not None
        record.lookup.wait(_QUEUEING_S)
        return self._is_old(record, record.lookup) or (
            self._hits.longest(record, record.lookup, 0) != 0
        )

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
        end = computed + tokens
        kept = self.shared_loads.begin(request, computed, end) if self._asynchronous else {}
        blocks = self._hits.blocks(record, table, computed, end, kept)
        record.loading = tokens
        self._loads.append(Load(request.request_id, tuple(blocks), adapter=record.adapter))

    def finished(self, request: EngineRequest, table: BlockTable) -> dict[str, Any] | None:
        """Plans a finished request's last saves and its hints, and returns the `kv_transfer_params`
        of its response. It still owns its blocks here."""
        record = self._records.pop(request.request_id, None)
        if record is None:
            return None
        if record.lookup is not None:
            record.lookup.cancel()
            record.lookup = record.search = None
        if record.scheduled and not record.loading and self._may_save(record):
            self._saves.plan(record, request.num_computed_tokens, lambda: table, last=True)
            if request.max_tokens > 1:
                computed = min(request.num_computed_tokens, request.num_tokens - 1)
                self._handovers.computed(record, computed, table)
            if self._tails.serve_turns:
                self._tails.finished(record, table)
        if record.stopped:
            self._saves.count_rest(record, request.num_computed_tokens)
        if record.hints.leases:
            named = self._groups if self._salted(record) else ()
            blocks = {group.number: self._saves.keys(group, record) for group in named}
            self._sessions.finished(record.hints, blocks)
        self._adapters.forget(request.request_id)
        return self._handovers.finished(record)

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
            if (record := self._records.get(name)) is not None:
                self._computes(record, tokens, partial(table_of, name))
        for name, offered in states.items():
            record = self._records.get(name)
            if record is not None and self._may_save(record):
                self._saves.plan_states(record, self._final(record, offered))
                if self._tails.serve_turns:
                    self._tails.offered(record, offered)
        self.shared_loads.prune()
        self._handovers.poll()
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
            cleared=self._tails.take_uncleared(),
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
                record, parts = reported[0], self._saves.ended(*reported)
                self._handovers.stored(record, parts)
                self._newly_stored.extend((record.request, it) for it in parts if not it.is_tail)
        self._sessions.advance()
        self._leases.advance()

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
        self._leases.advance()

    def resetting(self, *, zeroes: bool) -> AbstractContextManager[None]:
        """Cancels all saves, and returns a context in which they do not make a reset fail.

        An engine that `zeroes` freed blocks could do so before the workers have cancelled their
        saves, so there the sent saves hold their blocks again afterwards.
        """
        if zeroes:
            self._counters.add("save_blocks_dropped/engine_reset", self._holds.give_up())
        else:
            self.release_all()
        return self._holds.lifted()

    def close(self) -> None:
        self._adapters.close()
        self._sessions.close()
        self._leases.close()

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

    def _computes(self, record: Record, tokens: int, table_of: Callable[[], BlockTable]) -> None:
        """Plans what follows from a step that computes `tokens` tokens of a request."""
        request = record.request
        begin, end = request.num_computed_tokens, request.num_computed_tokens + tokens
        is_first, record.scheduled = not record.scheduled, True
        self._handovers.scheduled(record, is_first=is_first)
        self._prompts.scheduled(record)
        if self._may_save(record):
            if self._tails.serve_turns or (record.is_prefill and self._tails.are_stored):
                self._tails.clear(record, begin, end, table_of)
            self._saves.plan(record, end, table_of)
            if is_first:
                self._handovers.resumes(record, begin, table_of)
            if record.is_prefill and request.max_tokens == 1:
                self._handovers.computed(record, min(end, request.num_tokens), table_of())

    def _hit(self, record: Record, computed: int) -> int | None:
        """Returns the length of the prefix that the engine can have after a load, or None if the
        request must wait to find out."""
        now, handover = self._clock(), record.handover
        poll_at = None if handover is None else handover.poll_at
        if poll_at is not None and now < poll_at:
            return None
        if handover is not None:
            handover.poll_at = None
        if record.lookup is None or poll_at is not None or self._is_old(record, record.lookup):
            if self._hits.ends_at(record, computed):
                return computed
            self._ask(record)
        if record.lookup is None:
            is_paired = record.is_prefill or self._handovers.is_expected(record)
            is_early = now - record.arrived_at < self._lookup_s or (
                is_paired and self._handovers.may_wait(record, now)
            )
            return None if record.waits and is_early else computed
        end = self._hits.longest(record, record.lookup, computed)
        if end is None or self._handovers.waits(record, end, record.lookup.asked_at):
            return None
        record.asked_again = False
        self._warmer.warm(record, computed)
        return end

    def _ask(self, record: Record) -> None:
        record.asked_again = record.lookup is not None
        record.lookup = None
        # Read `opening` once, and before the handles, because the spaces may open at any moment.
        record.waits = self.spaces.opening
        handles = self.spaces.handles()
        may_have_tail = record.handover is not None or self._tails.serve_turns
        if record.waits or not handles or not (record.hashes or may_have_tail):
            return
        salted = self._salted(record)
        record.waits = salted is None
        if salted:
            expected = self._handovers.asking(record)
            self._hits.look_up(record, self._prompts.prompt_group(record), expected)
            self._warmer.asked(record)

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
            self._saves.failed.add(key)
            self._saves.stored.discard(key)
        record = self._records.get(name)
        if record is not None:
            record.loading, record.load_failed = 0, True
            record.lookup = None
            record.saved.clear()
