"""The background thread that follows the cluster map and renews tickets."""

from __future__ import annotations

import contextlib
import logging
import math
import os
import time
import weakref
from dataclasses import dataclass
from threading import Condition, Thread
from typing import Protocol

from holdfast._completions import Completions
from holdfast._connection_limit import ConnectionLimitWarning
from holdfast._meta.metadata_methods import WATCH_MAP
from holdfast._meta.prompt_counts import PromptCounts
from holdfast._meta.space_binding import SpaceBinding
from holdfast.errors import (
    Closed,
    DeadlineExceeded,
    HoldfastError,
    NotFound,
    PermissionDenied,
    Unauthenticated,
)
from holdfast_kvstore.cluster.map_codec import patch_map
from holdfast_kvstore.metadata.client import MetadataClient
from holdfast_kvstore.metadata.pool import Watch
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.backoff import Backoff
from holdfast_kvstore.runtime.randomness import RANDOM
from holdfast_native import Client, NativeError
from holdfast_proto import meta_pb2 as pb

_LOG = logging.getLogger("holdfast")
WATCH_S_MAX = 20.0
"""The time limit of one watch call. It bounds how long a hung metadata node can delay a new map."""
"""How long to try reconnecting to a member on which a watch failed to start."""
RENEW_AT = 0.5
"""The fraction of a ticket's lifetime after which it is renewed at the latest."""
SPREAD = 0.8
"""Watch and renewal intervals are scaled by a random factor between this and 1, so that clients
which started together drift apart."""
RETRY = Backoff(1.0, 2.0, jitter=0.9)
"""The pause after a failed watch. Its jitter keeps clients from all retrying at once."""
_MAP_REFRESHES = Backoff(2.0, 16.0, jitter=0.5)
"""The pause before the watch is restarted when a data node has a newer map than this client."""
_TICKET_REFRESHES = Backoff(1.0, 60.0, jitter=0.5)
"""The pause between ticket renewals after refusals by a data node. The pause grows, because a
tenant at its quota gets refusals on every client, and renewing does not stop them."""
_SETTLE_S = 3.0
"""How long after the renewal of an expired ticket a refusal may still be due to that expiry."""
_running: set[MapWatch] = set()
"""The watches whose threads are still running. The interpreter joins them at exit."""


class WatchedSession(Protocol):
    """The parts of a session that the watch uses."""

    metadata: MetadataClient
    native: Client
    completions: Completions
    limit_warning: ConnectionLimitWarning
    prompts: PromptCounts
    last_map: pb.MapReply

    def renew_tenant(self) -> float: ...
    def renew_space(self, binding: SpaceBinding) -> float: ...
    def install_map(self, reply: pb.MapReply) -> None: ...
    def fail(self, error: HoldfastError) -> None: ...
    def suspend(self, error: HoldfastError) -> None: ...


@dataclass(slots=True)
class _Renewal:
    """When to renew one ticket; `binding` is None for the tenant's."""

    binding: SpaceBinding | None
    due_s: float
    end_s: float
    """When the ticket expires."""

    @classmethod
    def of(cls, binding: SpaceBinding | None, life_s: float, renew_at: float) -> _Renewal:
        return cls(binding, _now_s() + renew_at * life_s, _now_s() + life_s)


class _Throttle:
    """A rate limiter whose pause between two granted requests grows while requests continue."""

    def __init__(self, backoff: Backoff) -> None:
        self._backoff = backoff
        self._pauses = backoff.pauses()
        self._asked_s = self._due_s = -math.inf

    def grants(self) -> bool:
        now_s = _now_s()
        if now_s - self._asked_s > self._backoff.longest_s:
            self._pauses = self._backoff.pauses()
        self._asked_s = now_s
        if is_due := now_s >= self._due_s:
            self._due_s = now_s + next(self._pauses)
        return is_due


class MapWatch:
    """Follows the cluster map and renews tickets. While no metadata node responds, the client keeps
    using its last map and tickets.

    The watch holds only a weak reference to its session. When the session is garbage-collected, the
    thread closes the session's clients and exits.
    """

    def __init__(self, session: WatchedSession, tenant_life_s: float) -> None:
        self._session = weakref.ref(session)
        self._metadata = session.metadata
        self._native = session.native
        self._completions = session.completions
        self._limit_warning = session.limit_warning
        self._prompts = session.prompts
        self._process = os.getpid()
        self._changed = Condition()
        self._renew_at = RENEW_AT * RANDOM.uniform(SPREAD, 1)
        self._renewals = [_Renewal.of(None, tenant_life_s, self._renew_at)]
        self._lapse_ended_s = -_SETTLE_S
        self._watch: Watch[pb.MapReply] | None = None
        self._interrupts = 0
        self._accepts_deltas = True
        self._stale_epoch: int | None = None
        self._map_refreshes = _Throttle(_MAP_REFRESHES)
        self._ticket_refreshes = _Throttle(_TICKET_REFRESHES)
        self._is_suspended = False
        """A suspended tenant's client retries only the watch, whose refusal is not audited."""
        self._has_failed = False
        """Whether the key has ended for good. Each further call would leave an audit record."""
        self._stopping = False
        self._abandoned = False
        self._thread = Thread(target=self._run, name="holdfast-map", daemon=True)

    def start(self) -> None:
        _running.add(self)
        self._thread.start()

    def stop(self) -> None:
        """Tells the thread to exit, without waiting for it."""
        self._stopping = True
        self._interrupt()

    def abandon(self) -> None:
        """Tells the thread to close the session's clients and exit, without waiting for it.

        Finalizers call this on any thread at any point, even inside this object's own methods. It
        therefore takes no lock except the condition's, which is reentrant.
        """
        if os.getpid() == self._process:  # a forked child has no such thread
            self._abandoned = True
            self.stop()

    def join(self, deadline_s: float) -> None:
        self._thread.join(deadline_s)

    def keep_ticket(self, binding: SpaceBinding, life_s: float) -> None:
        """Adds a space's ticket to those that the thread renews."""
        renewal = _Renewal.of(binding, life_s, self._renew_at)
        with self._changed:
            self._renewals = [r for r in self._renewals if r.binding is not binding]
            self._renewals.append(renewal)
            sooner = renewal.due_s < _now_s() + WATCH_S_MAX
        if sooner:
            self._interrupt()

    def has_lapsed(self) -> bool:
        """Returns whether a ticket is out of force, or was within the last `_SETTLE_S` seconds."""
        now_s = _now_s()
        with self._changed:
            is_recent = now_s < self._lapse_ended_s + _SETTLE_S
            return is_recent or any(renewal.end_s <= now_s for renewal in self._renewals)

    def refresh_map(self) -> None:
        """Notes that a data node has a newer map, and restarts the watch if the map stays stale.

        All busy clients see a newer map briefly after every change. Restarting at once would need a
        new connection, and would only delay the map that is already being sent.
        """
        epoch = self._native.epoch
        with self._changed:
            if is_news := epoch != self._stale_epoch:
                self._stale_epoch, self._map_refreshes = epoch, _Throttle(_MAP_REFRESHES)
            is_overdue = self._map_refreshes.grants() and not is_news
        if is_overdue:
            self._interrupt()

    def refresh_tickets(self) -> None:
        """Renews every ticket after a data node has refused a request, at a limited rate."""
        with self._changed:
            is_granted = self._ticket_refreshes.grants()
        if is_granted:
            self.renew_tickets()

    def renew_tickets(self, *, have_ended: bool = False) -> None:
        """Renews every ticket now. `have_ended` says that data nodes refuse the present ones."""
        now_s = _now_s()
        with self._changed:
            for renewal in self._renewals:
                renewal.due_s = now_s
                renewal.end_s = now_s if have_ended else renewal.end_s
        self._interrupt()

    def _interrupt(self) -> None:
        with self._changed:
            self._interrupts += 1
            watch = self._watch
            self._changed.notify_all()
        if watch is not None:
            watch.cancel()

    def _run(self) -> None:
        try:
            self._follow_until_stopped()
            with self._changed:
                self._changed.wait_for(lambda: self._stopping)
            if self._abandoned:
                self._close_all()
        finally:
            _running.discard(self)

    def _close_all(self) -> None:
        self._prompts.close()
        self._metadata.close()
        with contextlib.suppress(NativeError):
            self._native.close(0)
        self._completions.close()

    def _follow_until_stopped(self) -> None:
        pauses = RETRY.pauses()
        while self._is_running():
            try:
                # Check here too, because a call that fails over to a replica does not notice that a
                # node has refused the connection.
                self._limit_warning.check()
                if not self._is_suspended:
                    self._renew_due()
                self._follow()
                pauses = RETRY.pauses()
            except HoldfastError as error:
                if not self._is_running():
                    return
                _LOG.info("failed to watch the cluster map, will retry: %s", error)
                if isinstance(error, Unauthenticated | PermissionDenied):
                    self._note_refusal(error)
                self._pause(next(pauses))
            except Exception:
                if not self._is_running():
                    return  # The session's clients were closed while this thread used them.
                # The thread must survive a bug, or tickets would expire without any message.
                _LOG.exception("unexpected error while watching the cluster map, will retry")
                self._pause(RETRY.longest_s)

    def _note_refusal(self, error: HoldfastError) -> None:
        """Leaves it to the next renewal to find out whether the key has ended for good."""
        self._is_suspended = error.reason is Reason.SUSPENDED
        if self._is_suspended and (session := self._session()) is not None:
            session.suspend(error)
        self.renew_tickets(have_ended=self._is_suspended)

    def _is_running(self) -> bool:
        return not (self._stopping or self._has_failed)

    def _pause(self, longest_s: float) -> None:
        with self._changed:
            if not self._stopping:
                self._changed.wait(longest_s)

    def _renew_due(self) -> None:
        now_s = _now_s()
        with self._changed:
            due = [renewal for renewal in self._renewals if renewal.due_s <= now_s]
        for renewal in due:
            asked_s = renewal.due_s
            try:
                life_s = self._renew(renewal.binding)
            except NotFound as error:
                self._forget(renewal, error)
            except HoldfastError as error:
                if _is_final(error):
                    self._live().fail(error)
                    self._has_failed = True
                if isinstance(error, Unauthenticated | PermissionDenied):
                    raise
                # The old ticket is still valid, so retry later and keep following the map.
                _LOG.info("failed to renew a ticket, will retry: %s", error)
                renewal.due_s = _now_s() + RETRY.longest_s
            else:
                with self._changed:
                    if renewal.end_s <= _now_s():
                        self._lapse_ended_s = _now_s()
                    renewal.end_s = _now_s() + life_s
                    if renewal.due_s == asked_s:  # No new renewal was requested meanwhile.
                        renewal.due_s = _now_s() + self._renew_at * life_s

    def _forget(self, gone: _Renewal, error: NotFound) -> None:
        with self._changed:
            # Compare by identity, because reopening the space may have added a new renewal.
            self._renewals = [
                kept for kept in self._renewals if kept is not gone or kept.binding is None
            ]
        if gone.binding is None:
            _LOG.info("failed to renew the tenant ticket, will retry: %s", error)
            gone.due_s = _now_s() + RETRY.longest_s

    def _renew(self, binding: SpaceBinding | None) -> float:
        session = self._live()
        if binding is None:
            return session.renew_tenant()
        return session.renew_space(binding)

    def _live(self) -> WatchedSession:
        """Returns the session. A caller must not store it, as that prevents garbage collection."""
        session = self._session()
        if session is None:
            raise Closed("the cluster object was garbage-collected")
        return session

    def _follow(self) -> None:
        """Installs maps as they come, until the next renewal, an interrupt or an error."""
        metadata = self._metadata
        with self._changed:
            interrupts = self._interrupts
            if self._stopping:
                return
            next_s = min(renewal.due_s for renewal in self._renewals) - _now_s()
        known, epoch = self._live().last_map, self._native.epoch
        accepts_deltas = self._accepts_deltas and known.epoch == epoch
        request = pb.MapRequest(known_epoch=epoch, accepts_deltas=accepts_deltas)
        life_s = WATCH_S_MAX * RANDOM.uniform(SPREAD, 1)
        life_s = life_s if self._is_suspended else min(life_s, max(0.05, next_s))
        watch = metadata.stream(WATCH_MAP, request, life_s)
        with self._changed:
            self._watch = watch
            interrupted = interrupts != self._interrupts
        if interrupted:
            watch.cancel()
        replies = 0
        try:
            for reply in watch:
                replies += 1
                if self._is_suspended:
                    self._is_suspended = False
                    self.renew_tickets()
                if reply.map or reply.map_delta:
                    # If applying this update fails, the next watch asks for whole maps.
                    self._accepts_deltas = False
                    data = reply.map or patch_map(known.map, reply.map_delta)
                    known = pb.MapReply(epoch=reply.epoch, map=data)
                    self._live().install_map(known)
                    self._accepts_deltas = True
        except HoldfastError as error:
            if watch.cancelled:
                return
            if not isinstance(error, DeadlineExceeded) or replies == 0:
                metadata.members.failed(watch.address)
            if not isinstance(error, DeadlineExceeded):
                raise
        finally:
            watch.close()
            with self._changed:
                self._watch = None


def join_all(deadline_s: float) -> None:
    """Waits up to `deadline_s` in total for the threads of all stopped watches."""
    end = _now_s() + deadline_s
    for watch in list(_running):
        watch.join(max(0.0, end - _now_s()))


def _now_s() -> float:
    """Returns monotonic seconds that include system suspend, during which tickets also expire."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def _is_final(error: HoldfastError) -> bool:
    """Returns whether the key is invalid for good. A suspended tenant's key may work again."""
    is_refusal = isinstance(error, Unauthenticated | PermissionDenied)
    return is_refusal and error.reason is not Reason.SUSPENDED
