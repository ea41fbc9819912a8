"""Hands a prompt over from the engine that prefills it to the engine that decodes it."""

from __future__ import annotations

import hashlib
import re
import secrets
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from holdfast.engines._core.connection import Connection
from holdfast.engines._core.hints import Hints
from holdfast.engines._core.leases import ORDERS_MAX
from holdfast.engines.vllm import patches
from holdfast.engines.vllm.scheduler.groups import KvGroup
from holdfast.engines.vllm.scheduler.markers import Markers
from holdfast.engines.vllm.scheduler.record import BlockTable, Handover, Record, skips_reading
from holdfast.engines.vllm.scheduler.save_planner import SavePlanner
from holdfast.engines.vllm.scheduler.sessions import Sessions
from holdfast.engines.vllm.scheduler.spaces import Spaces
from holdfast.engines.vllm.scheduler.tails import Tails
from holdfast.engines.vllm.settings import VllmSettings
from holdfast.engines.vllm.step import Blocks

_TICKET, _TOKENS = "holdfast_ticket", "holdfast_tokens"
_TICKET_FORM = re.compile("[0-9a-f]{32}")
_POLL_S_MIN = 0.005
_POLL_SHARE = 8
"""A decoder pauses between lookups for 1/N of the time that it has waited so far."""
_RELEASE_AGAIN_S = 5.0
"""A prefill retains a block only after its step, which may be after the decoder has loaded it. So a
decoder releases each lease a second time, this much later."""


class Handovers:
    """A prefill stores its prompt under a lease, which the decoder releases once it has loaded it.

    Callers write the parameters, so they choose no key. They can only make their own request wait,
    or end a lease whose random ticket they know.
    """

    def __init__(
        self,
        settings: VllmSettings,
        role: str | None,
        connection: Connection,
        groups: Sequence[KvGroup],
        spaces: Spaces,
        saves: SavePlanner,
        tails: Tails,
        leases: Sessions,
        clock: Callable[[], float],
    ) -> None:
        """`role` is the engine's `kv_role`, or None if handovers are another connector's task."""
        self._role = role
        self._connection = connection
        self._groups = groups
        self._spaces = spaces
        self._saves = saves
        self._tails = tails
        self._leases = leases
        self._clock = clock
        self._saving = settings.save
        self._wait_s = settings.handover_wait_ms / 1000
        self._retain_s = min(settings.handover_retain_s, settings.retain_s_max)
        self._released: deque[tuple[float, str]] = deque(maxlen=ORDERS_MAX)
        self._markers = Markers(connection) if role in ("kv_producer", "kv_consumer") else None

    def arrived(self, record: Record, parameters: Mapping[str, Any]) -> None:
        """Decides whether a new request is a prefill or a decode."""
        request: Any = record.request
        if self._role is None or skips_reading(request) or getattr(request, "pooling_params", None):
            return
        tokens = self._tails.longest(record, request.num_prompt_tokens - self._tails.left_tokens)
        aligned = self._tails.aligned(tokens)
        # A state cannot be rewound, so a prefill must stop where the decoder begins.
        whole = aligned if self._tails.has_states else tokens
        handover = None
        if parameters.get("do_remote_decode") is True:
            if self._saving and record.stores:
                stops = whole < tokens and request.max_tokens == 1 and patches.can_shorten(request)
                if stops:
                    patches.shorten_prompt(request, tokens, self._saves.hash_tokens)
                handover = Handover(True, tokens if stops else whole, True, secrets.token_hex(16))
        elif parameters.get("do_remote_prefill") is True:
            ticket = parameters.get(_TICKET)
            is_valid = isinstance(ticket, str) and _TICKET_FORM.fullmatch(ticket)
            tokens = aligned if parameters.get(_TOKENS) == aligned else tokens
            handover = Handover(False, tokens, True, ticket if is_valid else None)
        elif self._role == "kv_consumer":
            handover = Handover(False, whole, False)
        elif self._role == "kv_producer" and request.max_tokens == 1:
            handover = Handover(True, whole, False) if self._saving and record.stores else None
        if handover is not None and handover.tokens > 0:
            record.handover = handover

    def asking(self, record: Record) -> int:
        """Starts the call for the marker, if one is due. Returns the tokens that a decoder expects,
        and 0 for other requests."""
        handover = record.handover
        if handover is None or handover.is_over:
            return 0
        if self._markers is not None and not handover.is_announced:
            model = min(it.name for handles in self._spaces.handles().values() for it in handles)
            digest = self._tails.of(record, handover.tokens).digest
            handover.marker = hashlib.sha256(model.encode() + digest).digest()
            handover.ticket = hashlib.sha256(handover.marker).hexdigest()[:32]
            call = self._markers.put if handover.is_prefill else self._markers.find
            handover.marking, handover.is_announced = call(handover.marker), handover.is_prefill
        return 0 if handover.is_prefill else handover.tokens

    def is_expected(self, record: Record) -> bool:
        """Whether the request is a decode whose prompt another engine has computed for it."""
        handover = record.handover
        if handover is None or handover.is_prefill or handover.is_over:
            return False
        return handover.is_announced

    def may_wait(self, record: Record, now: float) -> bool:
        """Whether the request's deadline is after `now`, and the cluster responds."""
        return now < record.arrived_at + self._wait_s and not self._connection.breaker.failing

    def waits(self, record: Record, hit: int, asked_at: float) -> bool:
        """Returns whether the request must wait, given a `hit` that was looked up at `asked_at`."""
        handover, now = record.handover, self._clock()
        if handover is None or handover.is_over or not self.may_wait(record, asked_at):
            return False
        if (marking := handover.marking) is not None:
            if not marking.done():
                return True  # The prefill's response must not overtake its marker.
            handover.is_announced |= bool(marking.outcome().good.all())
        if not self.is_expected(record) or hit >= handover.tokens or record.load_failed:
            return False
        handover.poll_at = now + max(_POLL_S_MIN, (now - record.arrived_at) / _POLL_SHARE)
        return True

    def scheduled(self, record: Record, *, is_first: bool) -> None:
        """Handles a step that computes the request, which has loaded all that it will load."""
        handover = record.handover
        if handover is None or handover.is_over:
            return
        if handover.is_prefill:
            if is_first and (lookup := record.lookup) is not None and lookup.done():
                self._retain(handover, {it.number: lookup.stored(it.number) for it in self._groups})
            return
        handover.is_over = True
        if handover.is_announced:
            computed = record.request.num_computed_tokens
            self._connection.counters.add("handovers_received")
            missed = max(0, handover.tokens - computed)
            self._connection.counters.add("handover_tokens_missed", missed)
            self._end(handover)
            if handover.ticket is not None:
                self._released.append((self._clock(), handover.lease))

    def poll(self) -> None:
        """Repeats the releases that are due."""
        while self._released and self._released[0][0] + _RELEASE_AGAIN_S <= self._clock():
            self._leases.retain(self._released.popleft()[1], 0, {})

    def resumes(self, record: Record, tokens: int, table_of: Callable[[], BlockTable]) -> None:
        """Saves the states that a prefill hands over if it has found them in the engine's cache,
        after `tokens`. The engine offers only the states that it computes."""
        handover = record.handover
        is_at_end = handover is not None and handover.is_prefill and tokens == handover.tokens
        if is_at_end and self._tails.has_states and tokens == self._tails.aligned(tokens):
            self._saves.plan_states(record, self._tails.states(tokens, table_of()))

    def computed(self, record: Record, tokens: int, table: BlockTable) -> None:
        """Saves a prefill's tail if `tokens` cover its prompt. No step may compute more."""
        handover = record.handover
        if handover is None or not handover.is_prefill or tokens < record.request.num_prompt_tokens:
            return
        handover.is_over = True
        is_current = not self._tails.has_states or tokens == handover.tokens
        if is_current and not self._tails.save(record, handover.tokens, tokens, table):
            handover.tokens = self._tails.aligned(handover.tokens)
            self._unmark(handover)

    def stored(self, record: Record, parts: Sequence[Blocks]) -> None:
        """Protects the blocks of a prefill that a save has just stored."""
        if record.handover is not None and record.handover.is_prefill:
            blocks: dict[int, list[bytes]] = {}
            for part in parts:
                blocks.setdefault(part.group, []).extend(part.keys)
            self._retain(record.handover, blocks)

    def finished(self, record: Record) -> dict[str, Any] | None:
        """Returns the `kv_transfer_params` of the request's response."""
        handover, request = record.handover, record.request
        if handover is None or not handover.is_announced:
            return None
        is_answered = handover.is_over and request.num_tokens > request.num_prompt_tokens
        is_stored = bool(self._spaces.handles()) and not self._connection.breaker.failing
        if not (handover.is_prefill and is_answered and is_stored) or record.stopped:
            if handover.is_prefill or not handover.is_over:
                self._end(handover)
            record.handover = None
            return None
        if self._retain_s:
            # This renews the lease, and adds the blocks that other requests were saving.
            blocks = {}
            for group in self._groups:
                first = group.first_needed(handover.tokens)
                end = handover.tokens // group.block_tokens
                blocks[group.number] = self._saves.keys(group, record, first, end)
            self._leases.finished(Hints({handover.lease: self._retain_s}), blocks)
        self._connection.counters.add("handovers_sent")
        if handover.marker is not None:
            return None
        return {
            "do_remote_prefill": True,
            "do_remote_decode": False,
            _TICKET: handover.ticket,
            _TOKENS: handover.tokens,
        }

    def _retain(self, handover: Handover, blocks: Mapping[int, Sequence[bytes]]) -> None:
        if self._retain_s and handover.ticket is not None:
            self._leases.retain(handover.lease, self._retain_s, blocks)

    def _end(self, handover: Handover) -> None:
        self._unmark(handover)
        if handover.ticket is not None:
            self._leases.retain(handover.lease, 0, {})

    def _unmark(self, handover: Handover) -> None:
        if self._markers is not None and handover.marker is not None:
            self._markers.delete(handover.marker)
