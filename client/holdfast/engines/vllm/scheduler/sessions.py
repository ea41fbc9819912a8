"""Applies a request's session id and KV hints when the request ends."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from itertools import chain

from holdfast.engines._core.connection import Connection
from holdfast.engines._core.hints import HintReader, Hints
from holdfast.engines._core.leases import ORDERS_MAX, KvLeases
from holdfast.engines.vllm.scheduler.holds import Holds
from holdfast.engines.vllm.scheduler.record import Record
from holdfast.engines.vllm.scheduler.spaces import Spaces
from holdfast.engines.vllm.settings import VllmSettings


class Sessions:
    """Applies a request's hints after its saves are done, because only stored blocks can be
    retained. It waits for all saves planned before the request's end, since another request may be
    saving a shared prefix."""

    def __init__(
        self,
        settings: VllmSettings,
        connection: Connection,
        spaces: Spaces,
        holds: Holds,
        clock: Callable[[], float],
    ) -> None:
        self._session_s = settings.session_retain_s if settings.save else 0
        self._holds = holds
        self._reader = HintReader(settings.retain_s_max, connection.counters, connection.log, clock)
        self._leases: KvLeases[int, bytes] = KvLeases(
            connection, spaces.locate, lambda: chain(*spaces.handles().values())
        )
        self._waiting: deque[tuple[int, Hints, Mapping[int, Sequence[bytes]]]] = deque()

    def hints_of(self, record: Record) -> Hints:
        """Returns the hints from the request's own fields, or else its `kv_transfer_params`."""
        request = record.request
        parameters = getattr(request, "kv_transfer_params", None)
        given = parameters if isinstance(parameters, Mapping) else {}
        envelope, session = (
            getattr(request, name, None) or given.get(name) or None
            for name in ("kv_hints", "session_id")
        )
        return self._reader.read(envelope, session, self._session_s if record.stores else 0)

    def finished(self, hints: Hints, blocks: Mapping[int, Sequence[bytes]]) -> None:
        """Queues a finished request's hints until its saves end. `blocks` has its keys by group."""
        self._waiting.append((self._holds.planned, hints, blocks))
        self.advance()

    def advance(self) -> None:
        """Applies the hints whose saves have ended, in the order in which the requests finished."""
        while self._waiting and (
            self._waiting[0][0] <= self._holds.ended or len(self._waiting) > ORDERS_MAX
        ):
            _, hints, blocks = self._waiting.popleft()
            for lease, seconds in hints.leases.items():
                self.retain(lease, seconds, blocks)

    def retain(self, lease: str, seconds: float, blocks: Mapping[int, Sequence[bytes]]) -> None:
        """Retains blocks that are stored already. With 0 seconds, it releases the lease."""
        self._leases.retain(lease, seconds, blocks)

    def close(self) -> None:
        self._leases.close()
