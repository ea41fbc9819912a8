"""Keeps this site's replicas up to date, and takes over the volumes that move here."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from threading import Event
from time import monotonic

import structlog

from holdfast.errors import HoldfastError, Unavailable
from holdfast.site_link._local import LocalSite
from holdfast.site_link._peer import Peer
from holdfast.site_link._round import Round
from holdfast.site_link._snapshots import KnownSnapshots
from holdfast_kvstore.cluster.sites import SHARED_MAX
from holdfast_kvstore.reasons import Reason
from holdfast_proto import sites_pb2 as pb

_LOG = structlog.get_logger("gateway")
_QUERIES_AT_ONCE = 8
"""The most concurrent calls that ask one home site for a round of replication."""
_LOOK_S, _BUSY_S, _IDLE_S = 0.05, 0.25, 1.0
_SHORT_ROUND_S = 3.0
"""After a round shorter than this, the next one may be the final round of a move."""
_LONG_ROUNDS_MAX = 4


@dataclass(slots=True)
class _Progress:
    is_running: bool = False
    began_s: float = 0.0
    due_s: float = 0.0
    version: int = 0
    long_rounds: int = 1
    problem: str = ""
    reported: str = ""
    """The problem to report to the home. Failures of the link itself are not reported."""
    is_stuck: bool = False
    """Whether the last attempt failed with an error that is not retryable."""
    unfinished: Round | None = None


class Replication:
    """Schedules rounds of replication. Each has a thread, and the link's window paces them."""

    def __init__(
        self,
        local: LocalSite,
        find_peer: Callable[[str], Peer],
        snapshots: KnownSnapshots,
        stopped: Event,
    ) -> None:
        self._local, self._find_peer = local, find_peer
        self._snapshots, self._stopped = snapshots, stopped
        self._copies = ThreadPoolExecutor(SHARED_MAX, "holdfast-replica")
        self.volumes: Mapping[int, pb.DirectoryEntry] = {}
        """The volumes to replicate, by id. The caller sets this from the site's state."""

    def run(self) -> None:
        progress: dict[int, _Progress] = {}
        queries = defaultdict[str, ThreadPoolExecutor](
            partial(ThreadPoolExecutor, _QUERIES_AT_ONCE, "holdfast-round")
        )
        while not self._stopped.wait(_LOOK_S if self.volumes else _BUSY_S):
            volumes = self.volumes
            progress = {n: it for n, it in progress.items() if n in volumes or it.is_running}
            for entry in volumes.values():
                state = progress.setdefault(entry.id, _Progress())
                is_due = monotonic() > state.due_s or state.version != entry.sharing.version
                if is_due and not state.is_running:
                    state.version, state.is_running = entry.sharing.version, True
                    queries[entry.sharing.home].submit(self._begin, entry, state)
        for pool in (*queries.values(), self._copies):
            pool.shutdown(wait=False, cancel_futures=True)

    def _begin(self, entry: pb.DirectoryEntry, state: _Progress) -> None:
        state.began_s = monotonic()
        try:
            if state.unfinished is not None:
                # If this fails, the next attempt gets the same error.
                with suppress(HoldfastError):
                    state.unfinished.slices.renew()
            peer = self._find_peer(entry.sharing.home)
            peer.check_reachable()
            attempt = Round(self._local, peer, entry, partial(self._check_wanted, entry, peer))
            may_be_final = state.long_rounds % _LONG_ROUNDS_MAX == 0
            if attempt.begin(state.reported, is_stuck=state.is_stuck, may_be_final=may_be_final):
                if attempt.is_new:
                    self._snapshots.note_round(entry.id, attempt.started)
                self._copies.submit(self._copy, entry, state, attempt)
            else:
                _note_success(entry, state, attempt.started)
        except Exception as error:
            _note_failure(entry, state, error)

    def _copy(self, entry: pb.DirectoryEntry, state: _Progress, attempt: Round) -> None:
        try:
            attempt.copy()
        except Exception as error:
            if attempt.slices.has_leases:
                state.unfinished = attempt
            _note_failure(entry, state, error)
        else:
            _note_success(entry, state, attempt.started)

    def _check_wanted(self, entry: pb.DirectoryEntry, peer: Peer) -> None:
        now = self.volumes.get(entry.id)
        if self._stopped.is_set() or now is None or self._find_peer(now.sharing.home) is not peer:
            raise Unavailable(
                f"the replica no longer follows site {peer.info.name!r} over this link",
                reason=Reason.LINK_FAILED,
            )


def _note_success(entry: pb.DirectoryEntry, state: _Progress, done: pb.Round) -> None:
    if not done.record.snapshot:
        is_short = monotonic() - state.began_s < _SHORT_ROUND_S
        state.long_rounds = 0 if is_short else state.long_rounds + 1
    state.problem, state.reported, state.is_stuck, state.unfinished = "", "", False, None
    pause_s = _LOOK_S if entry.sharing.moving_to else _BUSY_S if done.point else _IDLE_S
    state.due_s, state.is_running = monotonic() + pause_s, False


def _note_failure(entry: pb.DirectoryEntry, state: _Progress, error: Exception) -> None:
    known = error if isinstance(error, HoldfastError) else None
    problem = (known.message if known else repr(error))[:500]
    if problem != state.problem:
        _LOG.warning("replication failed and will be retried", volume=entry.name, error=problem)
    state.problem, state.long_rounds = problem, 1
    state.reported = "" if known and known.reason is Reason.LINK_FAILED else problem
    state.is_stuck = known is not None and not known.retryable
    state.due_s, state.is_running = monotonic() + _IDLE_S, False
