"""A metadata member of one process: the `Membership` service, with answers set by the test."""

from __future__ import annotations

import queue
import ssl
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from types import TracebackType
from typing import Any, Self

from google.protobuf.message_factory import GetMessageClass

from holdfast_kvstore.errors import HoldfastError, NotFound
from holdfast_kvstore.metadata.frames import SIGNED_NAME, Kind, frame
from holdfast_kvstore.security.secret import SIGNATURE_HEADER, ReplayCache, Secret, verify
from holdfast_proto import meta_pb2
from tests.support.client.fake_members import FramedMember

_METHODS = meta_pb2.DESCRIPTOR.services_by_name["Membership"].methods_by_name
CLUSTER_ID = bytes(range(16))
SECRET = Secret(b"0123456789abcdef")


@dataclass
class MembershipService:
    """Notes every request; `refuse` decides whether one fails, and with what."""

    refuse: Callable[[str], HoldfastError | None] = lambda _: None
    heartbeat_interval_ms: int = 20
    new_id: int = 42
    removed: set[int] = field(default_factory=set)
    """Ids that an operator removed."""
    newest_epoch: int = 0
    newest_view: int = 0
    has_usage: bool = False
    unknown: list[bool] = field(default_factory=list)
    """Answers `unknown` of the next heartbeats."""
    requests: list[Any] = field(default_factory=list)
    views: queue.Queue[meta_pb2.NodeView | None] = field(default_factory=queue.Queue)
    """What the watch sends; None ends the stream."""
    watches: int = 0
    tls: ssl.SSLContext | None = None

    def __enter__(self) -> Self:
        self._server = FramedMember(self._answer, self.tls)
        self.address = self._server.address
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.views.put(None)
        self._server.stop()

    def of_kind(self, kind: type[Any]) -> list[Any]:
        """The requests of one type so far."""
        return [request for request in self.requests if isinstance(request, kind)]

    def Join(self, request: meta_pb2.JoinRequest) -> meta_pb2.JoinReply:
        self._admit("Join", request)
        if request.id in self.removed:
            raise NotFound(f"node {request.id} was removed from this cluster")
        return meta_pb2.JoinReply(
            id=request.id or self.new_id,
            cluster_id=CLUSTER_ID,
            heartbeat_interval_ms=self.heartbeat_interval_ms,
            member_addresses=[self.address],
        )

    def Heartbeat(self, request: meta_pb2.HeartbeatRequest) -> meta_pb2.HeartbeatReply:
        self._admit("Heartbeat", request)
        unknown = self.unknown.pop(0) if self.unknown else False
        return meta_pb2.HeartbeatReply(
            epoch=self.newest_epoch,
            view_version=self.newest_view,
            unknown=unknown,
            has_usage=self.has_usage,
        )

    def Leave(self, request: meta_pb2.LeaveRequest) -> meta_pb2.LeaveReply:
        self._admit("Leave", request)
        return meta_pb2.LeaveReply()

    def MovesDone(self, request: meta_pb2.MovesDoneRequest) -> meta_pb2.MovesDoneReply:
        self._admit("MovesDone", request)
        return meta_pb2.MovesDoneReply(epoch=self.newest_epoch)

    def PeerTicket(self, request: meta_pb2.PeerTicketRequest) -> meta_pb2.Ticket:
        self._admit("PeerTicket", request)
        return meta_pb2.Ticket(bytes=b"ticket", lifetime_ms=60_000)

    def WatchNode(self, request: meta_pb2.WatchNodeRequest) -> Iterator[meta_pb2.NodeView]:
        self._admit("WatchNode", request)
        self.watches += 1
        while self._server.is_caller_waiting():
            try:
                view = self.views.get(timeout=0.02)
            except queue.Empty:
                continue
            if view is None:
                return
            yield view

    def _answer(self, name: str, body: bytes) -> Iterator[bytes]:
        method = _METHODS[name]
        response = getattr(self, name)(GetMessageClass(method.input_type).FromString(body))
        if method.server_streaming:
            yield from (frame(Kind.ITEM, item.SerializeToString()) for item in response)
        yield frame(Kind.REPLY, b"" if method.server_streaming else response.SerializeToString())

    def _admit(self, name: str, request: Any) -> None:
        signature = self._server.caller.headers[SIGNATURE_HEADER]
        verify(SECRET, signature, SIGNED_NAME, b"", int(time.time()), ReplayCache())
        self.requests.append(request)
        if (error := self.refuse(name)) is not None:
            raise error
