"""Calls to the metadata cluster, with redirects, retries and deadlines."""

from __future__ import annotations

import os
import weakref
from collections.abc import Iterable
from contextlib import AbstractContextManager
from threading import Event
from typing import Any

from google.protobuf.message import DecodeError, Message

from holdfast_kvstore.errors import (
    Busy,
    Closed,
    DeadlineExceeded,
    HoldfastError,
    Internal,
    NotLeader,
    OutcomeUnknown,
    Unavailable,
)
from holdfast_kvstore.metadata.calls import CLOSED_MEANWHILE, Credential, Method, Reply, TlsPems
from holdfast_kvstore.metadata.frames import NEEDS_TLS
from holdfast_kvstore.metadata.members import Members
from holdfast_kvstore.metadata.pool import Pool, Watch
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.backoff import Backoff
from holdfast_kvstore.runtime.waiting import Signal, monotonic
from holdfast_kvstore.security.tls_files import is_unknown_issuer

ATTEMPT_S = 2.0
"""The time limit of one attempt at a member. It doubles after repeated timeouts."""
RETRIED = (Unavailable, DeadlineExceeded, OutcomeUnknown)
"""The errors after which a call is sent again."""
_BACKOFF = Backoff(0.02, 0.5, jitter=0.5)
_CLIENT_ID_BYTES = 16
_clients: weakref.WeakSet[MetadataClient] = weakref.WeakSet()


class _Numbered:
    """Gives a request an unused client id and its next sequence number, for a `with` block."""

    __slots__ = ("_free", "_request")

    def __init__(self, free: list[tuple[bytes, int]], request: Any) -> None:
        self._free, self._request = free, request

    def __enter__(self) -> None:
        try:
            client_id, last = self._free.pop()
        except IndexError:
            client_id, last = os.urandom(_CLIENT_ID_BYTES), 0
        self._request.client_id, self._request.sequence = client_id, last + 1

    def __exit__(self, *_: object) -> None:
        self._free.append((self._request.client_id, self._request.sequence))


class MetadataClient:
    """A client of the metadata cluster for one credential. Thread-safe.

    `call` blocks a thread, and is asynchronous under `waiting.on_loop`. Either way, the caller does
    its own I/O. A call goes to the member that responded last. If that member fails or is not the
    leader, the call tries the next member or the leader, until the deadline.

    Args:
        addresses: The members. Raises InvalidArgument unless each is `host:port`.
        credential: Supplies the headers of each call.
        tls: With it, every connection uses TLS.
        attempt_s: The time limit of the first attempts at a member.
    """

    def __init__(
        self,
        addresses: Iterable[str],
        credential: Credential,
        tls: TlsPems | None = None,
        *,
        attempt_s: float = ATTEMPT_S,
    ) -> None:
        self.members = Members(addresses)
        self._tls = tls
        self._attempt_s = attempt_s
        context = tls.context() if tls else None
        self._pool = Pool(credential, lambda: context)
        self._numberings: list[tuple[bytes, int]] = []
        """The client ids that are not in use, and the last sequence of each."""
        self._read_numberings: list[tuple[bytes, int]] = []
        self._pauses: set[Signal] = set()
        self._is_closed = False
        _clients.add(self)
        weakref.finalize(self, self._pool.close).atexit = False

    def numbered(self, request: Any) -> AbstractContextManager[None]:
        """Sets `client_id` and `sequence`, so that a command applies once however often it is sent.

        The `with` block has the client id to itself, because members remember only the last few
        results for each id. The caller can increase `sequence` to send a new command.
        """
        return _Numbered(self._numberings, request)

    def numbered_read(self, request: Any) -> AbstractContextManager[None]:
        """Like `numbered`, but for a read, so that a retry adds no second audit record. `call`
        numbers reads by itself."""
        return _Numbered(self._read_numberings, request)

    def change(self, method: Method[Reply], request: Message, deadline_s: float) -> Reply:
        """Sends a command with a client id and sequence number, so that it applies only once."""
        with self.numbered(request):
            return self.call(method, request, deadline_s)

    def call(
        self, method: Method[Reply], request: Any, deadline_s: float, cancelled: Event | None = None
    ) -> Reply:
        """Makes one call. The `wait_ms` of a read is added to the deadline.

        Raises the cluster's error, or Closed once the client is closed or `cancelled` is set. If no
        member gives a final answer in time, it raises one of `RETRIED`, caused by the last failure.
        """
        if not method.is_read:
            return self._retry(method, request, deadline_s, cancelled)
        with _Numbered(self._read_numberings, request):
            return self._retry(method, request, deadline_s, cancelled)

    def _retry(
        self, method: Method[Reply], request: Any, deadline_s: float, cancelled: Event | None
    ) -> Reply:
        wait_s = request.wait_ms / 1000 if method.is_read else 0.0
        wait_end_s = monotonic() + wait_s
        end_s, retries, redirected = wait_end_s + deadline_s, 0, False
        last: HoldfastError | None = None
        timeouts: dict[str, int] = {}
        failures: dict[str, HoldfastError] = {}
        untrusted: set[str] = set()
        while (now_s := monotonic()) < end_s:
            if self._is_closed or (cancelled is not None and cancelled.is_set()):
                raise Closed("the cluster object is closed: connect again")
            address = self.members.reader(now_s) if method.is_read else self.members.current()
            # The first attempts are short, so that a hung member does not use up the deadline.
            # After repeated timeouts the limit doubles, so that a slow call can still finish.
            limit_s = self._attempt_s * 2 ** max(0, timeouts.get(address, 0) - 1)
            if wait_s:
                request.wait_ms = round(1000 * max(0.0, wait_end_s - now_s))
            try:
                attempt_end_s = min(end_s, max(now_s, wait_end_s) + limit_s)
                return self._attempt(address, method, request, attempt_end_s)
            except RETRIED as error:
                failure: HoldfastError = error
            if self._is_closed:
                raise Closed(CLOSED_MEANWHILE)
            is_timeout = isinstance(failure, DeadlineExceeded)
            timeouts[address] = timeouts.get(address, 0) + is_timeout
            # Do not let a timeout replace an earlier, more informative error.
            if last is None or not is_timeout:
                last = failures[address] = failure
            if is_unknown_issuer(failure.message):
                untrusted.add(address)
                if untrusted.issuperset(self.members.all()):
                    break
            # Pause before a second redirect in a row, because two members may name each other.
            redirected = self.turn_from(address, failure) and not redirected
            if not redirected:
                self._pause(min(_BACKOFF.pause_s(retries), end_s - monotonic()))
                retries += 1
        if last is not None and last.reason is Reason.UNREACHED:
            # A member that responds says more about the cluster than one that is down.
            refusals = (it for it in failures.values() if isinstance(it, Unavailable))
            last = next((it for it in refusals if it.reason is not Reason.UNREACHED), last)
        raise self._gave_up(method, deadline_s, last) from last

    def stream(self, method: Method[Reply], request: Message, life_s: float) -> Watch[Reply]:
        """Starts a streaming call at the current member, without retries. It blocks the thread.

        Raises Closed. If the member is unreachable, it selects the next one, and raises the error.
        """
        address, body = self.members.current(), request.SerializeToString()
        try:
            return self._pool.stream(address, method, body, self._attempt_s, life_s)
        except RETRIED:
            self.members.failed(address)
            raise

    def turn_from(self, address: str, error: HoldfastError) -> bool:
        """Chooses the member to ask after `error`, and returns whether to ask it at once."""
        if error.reason is Reason.THROTTLED:
            return False
        is_redirect = isinstance(error, NotLeader)
        was_reader = self.members.stop_reading_at(address, monotonic(), has_failed=not is_redirect)
        if is_redirect and (leader := error.details.get("leader_address")) and leader != address:
            self.members.prefer(leader)
            return True
        self.members.failed(address)
        return was_reader

    def close(self) -> None:
        """Ends the calls in progress, and closes every connection."""
        self._is_closed = True
        for pause in list(self._pauses):
            pause.set()
        self._pool.close()

    def _attempt(self, address: str, method: Method[Reply], request: Any, end_s: float) -> Reply:
        reply, is_busy = self._pool.call(address, method.path, request.SerializeToString(), end_s)
        if is_busy and method.is_read:
            self.members.spread_reads(monotonic())
        try:
            return method.reply.FromString(reply)
        except DecodeError:
            raise Internal(f"metadata node {address} sent a malformed response") from None

    def _pause(self, seconds: float) -> None:
        self._pauses.add(closed := Signal())
        try:
            if not self._is_closed:
                closed.wait(seconds)
        finally:
            self._pauses.discard(closed)

    def _gave_up(
        self, method: Method[Reply], deadline_s: float, last: HoldfastError | None
    ) -> HoldfastError:
        name = method.path.rpartition("/")[2]
        if isinstance(last, Busy):
            return Busy(f"{name} was refused for {deadline_s:g} s: {last.message}", **last.details)
        asked = ", ".join(self.members.all())
        why = f": {last.message}" if last is not None else ""
        text = f"{name} got no response within {deadline_s:g} s from metadata nodes {asked}{why}"
        if self._tls and last is not None and is_unknown_issuer(last.message):
            return Unavailable(
                f"CA file {self._tls.ca_path} did not sign the certificates of the metadata nodes "
                f"at {asked}: use this cluster's CA certificate",
                reason=Reason.UNTRUSTED,
            )
        if not isinstance(last, Unavailable):
            return DeadlineExceeded(text)
        if last.reason is not Reason.UNREACHED:
            return Unavailable(text)
        if NEEDS_TLS in last.message:
            text += (
                "; if the cluster uses TLS, pass --ca-cert (HOLDFAST_CA_CERT; in Python "
                "tls=holdfast.Tls(...))"
            )
        return Unavailable(text, reason=Reason.UNREACHED)


def _after_fork_in_child() -> None:
    for client in list(_clients):
        client._pool.after_fork_in_child()
        client._numberings.clear()
        client._read_numberings.clear()


os.register_at_fork(after_in_child=_after_fork_in_child)
