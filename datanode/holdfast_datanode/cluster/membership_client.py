"""A data node's calls to the metadata cluster, signed with the cluster's secret."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Generator, Iterable
from contextlib import closing

from google.protobuf.message import Message

from holdfast_kvstore.errors import Closed, DeadlineExceeded, HoldfastError, Unavailable
from holdfast_kvstore.metadata import client
from holdfast_kvstore.metadata.calls import Headers, Method, Reply, TlsPems
from holdfast_kvstore.metadata.connection import new_signature
from holdfast_kvstore.security.secret import (
    CLOCK_HEADER,
    SIGNATURE_HEADER,
    Secret,
    naming_origin,
    verifier_time_s,
)
from holdfast_proto import meta_pb2
from holdfast_proto import meta_pb2 as pb
from holdfast_proto.recovery_pb2 import NodeKnowledge, RecoveryRecord

_SERVICE = "/holdfast.v1.Membership/"
_ATTEMPT_S = 1.5
_CORRECTIONS_MAX = 3
"""How often a call is retried with a corrected clock after its signature's time was rejected."""


class _Signer:
    def __init__(self, secret: Secret, unix_s: Callable[[], float]) -> None:
        self.secret = secret
        self._unix_s = unix_s
        self._correction_s = 0.0
        """The offset added to the time in signatures, so that a wrong clock still works."""

    def headers(self, signature: str = "") -> Headers:
        now_s = self._unix_s()
        signature = signature or new_signature(self.secret, int(max(0, now_s + self._correction_s)))
        return (SIGNATURE_HEADER, signature), (CLOCK_HEADER, str(int(now_s * 1000)))

    def corrects_clock(self, error: HoldfastError) -> bool:
        """Returns whether `error` rejects this node's clock. If so, corrects later signatures."""
        if (cluster_s := verifier_time_s(error)) is not None:
            self._correction_s = cluster_s - self._unix_s()
        return cluster_s is not None


class MembershipClient:
    """The `Membership` service. Thread-safe. Every call raises HoldfastError.

    With `authority`, the PEM text of a CA, every connection uses TLS.
    """

    def __init__(
        self,
        members: Iterable[str],
        secret: Secret,
        authority: bytes | None = None,
        *,
        unix_s: Callable[[], float] = time.time,
    ) -> None:
        self._signer = _Signer(secret, unix_s)
        tls = None if authority is None else TlsPems(authority)
        self._client = client.MetadataClient(members, self._signer, tls, attempt_s=_ATTEMPT_S)
        self.members = self._client.members

    def join(
        self, request: pb.JoinRequest, deadline_ms: int, cancelled: threading.Event
    ) -> pb.JoinReply:
        """Registers this node with the cluster. Raises Unavailable once `cancelled` is set.

        If the response to a first join is lost, the next attempt gets the same id.
        """
        with self._client.numbered(request):
            return self._call("Join", pb.JoinReply, request, deadline_ms, cancelled)

    def heartbeat(self, request: pb.HeartbeatRequest, deadline_ms: int) -> pb.HeartbeatReply:
        return self._call("Heartbeat", pb.HeartbeatReply, request, deadline_ms)

    def leave(self, request: pb.LeaveRequest, deadline_ms: int) -> pb.LeaveReply:
        return self._call("Leave", pb.LeaveReply, request, deadline_ms)

    def moves_done(self, request: pb.MovesDoneRequest, deadline_ms: int) -> pb.MovesDoneReply:
        return self._call("MovesDone", pb.MovesDoneReply, request, deadline_ms)

    def report_knowledge(self, request: NodeKnowledge, deadline_ms: int) -> RecoveryRecord:
        return self._call("ReportKnowledge", RecoveryRecord, request, deadline_ms)

    def peer_ticket(self, request: pb.PeerTicketRequest, deadline_ms: int) -> pb.Ticket:
        return self._call("PeerTicket", pb.Ticket, request, deadline_ms)

    def watch(
        self,
        request: pb.WatchNodeRequest,
        deadline_ms: int,
        on_open: Callable[[str, Callable[[], None]], None],
    ) -> Generator[pb.NodeView, None, None]:
        """Yields views from one member until the deadline, which ends it without an error.

        `on_open` gets the member's address and a function that ends the stream from any thread.
        After an error, the next call goes to another member.
        """
        method = Method(_SERVICE + "WatchNode", pb.NodeView)
        with closing(self._client.stream(method, request, deadline_ms / 1000)) as stream:
            on_open(stream.address, stream.cancel)
            try:
                yield from stream
            except HoldfastError as error:
                if stream.cancelled or isinstance(error, DeadlineExceeded):
                    return
                if not self._signer.corrects_clock(error):
                    self._client.turn_from(stream.address, error)
                raise

    def close(self) -> None:
        self._client.close()

    def _call(
        self,
        name: str,
        reply: type[Reply],
        request: Message,
        deadline_ms: int,
        cancelled: threading.Event | None = None,
    ) -> Reply:
        method, end_s = Method(_SERVICE + name, reply), time.monotonic() + deadline_ms / 1000
        corrections = 0
        while True:
            try:
                return self._client.call(method, request, end_s - time.monotonic(), cancelled)
            except Closed:
                raise Unavailable(f"{name} was cancelled: this node is shutting down") from None
            except client.RETRIED as error:
                raise Unavailable(
                    f"no metadata member accepted {name} within {deadline_ms} ms (tried "
                    f"{', '.join(self.members.all())}): {error.__cause__ or error}"
                ) from error
            except HoldfastError as error:
                corrections += 1
                if not self._signer.corrects_clock(error) or corrections > _CORRECTIONS_MAX:
                    raise naming_origin(error, self._signer.secret) from None


class PeerTickets:
    """Keeps the ticket for reading from other data nodes, and renews it at half its lifetime.

    It is used by one thread.
    """

    def __init__(self, fetch: Callable[[], meta_pb2.Ticket]) -> None:
        self._fetch = fetch
        self._ticket = b""
        self._renew_at_s = 0.0

    def current(self) -> bytes:
        """Returns a ticket with at least half of its lifetime left. Raises HoldfastError."""
        now_s = time.monotonic()
        if not self._ticket or now_s >= self._renew_at_s:
            fetched = self._fetch()
            self._ticket = fetched.bytes
            self._renew_at_s = now_s + fetched.lifetime_ms / 2000
        return self._ticket
