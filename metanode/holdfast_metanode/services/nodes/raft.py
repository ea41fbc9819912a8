"""The service between metadata members: Raft messages, checkpoints and joins."""

from __future__ import annotations

import asyncio
import contextlib
import zlib
from collections.abc import AsyncIterator
from typing import Any

import structlog
from google.protobuf.message import DecodeError

from holdfast_kvstore.errors import (
    Busy,
    FailedPrecondition,
    InvalidArgument,
    Unavailable,
    WrongCluster,
    WrongNode,
)
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.upgrade import older_release
from holdfast_metanode.audit.rules import audited, not_audited
from holdfast_metanode.cluster.comparison import report_state
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.demand_exchange import sum_demand
from holdfast_metanode.cluster.membership import add_member, rejoin_index
from holdfast_metanode.raft.requests import CheckpointRead, CheckpointWanted, Received, RowsReceived
from holdfast_metanode.raft.transfer import descriptor_of
from holdfast_metanode.services.operators.node_info import member_statuses
from holdfast_metanode.upgrade.rules import RELEASES_REFUSED
from holdfast_native import RaftMessage, RaftMessageError
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import recovery_pb2
from holdfast_proto.meta_pb2_grpc import RaftServicer

_LOG = structlog.get_logger("raft")
_PROGRESS_INTERVAL_MS = 50


class RaftService(RaftServicer):
    """Serves other members, which have the cluster secret."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._own_id = b""
        self._refused: set[int] = set()

    @not_audited
    async def Exchange(
        self, request_iterator: AsyncIterator[meta.RaftBatch], context: Any
    ) -> meta.RaftDone:
        # Once one batch has shown the right cluster and recipient, later ones skip these checks.
        async for batch in request_iterator:
            own = self._own_id = self._own_id or self._cluster_id()
            # Before the cluster is bootstrapped its members have no id yet.
            if own and batch.cluster_id and batch.cluster_id != own:
                raise WrongCluster(batch.cluster_id.hex(), own.hex())
            if batch.rows:
                continue  # Drop rows until a batch of messages has passed the checks below.
            self._check_recipient(batch)
            self._member.peer_versions[sender := getattr(batch, "from")] = batch.version
            if batch.version in RELEASES_REFUSED:
                raise self._refusal_of(sender)
            if batch.HasField("greeting"):
                self._member.host.guard.hear(batch.greeting)
                self._member.peer_disks[batch.greeting.id] = tuple(batch.greeting.disks)
            self._member.host.submit(Received(batch.messages))
            if own and batch.cluster_id and batch.messages:
                context.on_request = self._receive
        return meta.RaftDone()

    def _refusal_of(self, sender: int) -> FailedPrecondition:
        """An old member does not log why it is refused, so this one reports it, once."""
        error = older_release(f"metadata node {sender}")
        if sender not in self._refused:
            self._refused.add(sender)
            _LOG.error("refused a member", reason=error.message)
        return error

    def _receive(self, body: bytes) -> None:
        try:
            batch = meta.RaftBatch.FromString(body)
        except DecodeError as error:
            raise InvalidArgument(f"cannot parse the batch of raft messages: {error}") from None
        rows = batch.rows
        self._member.host.submit(RowsReceived(rows) if rows else Received(batch.messages))

    def _check_recipient(self, batch: meta.RaftBatch) -> None:
        """Raises WrongNode if the batch is for another member, which once had this address. The
        sender then tries another address."""
        own = self._member.config.member.id
        with contextlib.suppress(RaftMessageError):  # The host logs a malformed message.
            recipient = RaftMessage.parse(batch.messages[0]).to if batch.messages else own
            if recipient != own:
                raise WrongNode(
                    f"the raft message is for member {recipient}, but this address belongs to "
                    f"member {own}"
                )

    def _cluster_id(self) -> bytes:
        with self._member.machine.view() as view:
            return view.cluster().cluster_id if view.bootstrapped() else b""

    def _check_cluster(self, cluster_id: bytes) -> None:
        own = self._cluster_id()
        if cluster_id and cluster_id != own:
            raise WrongCluster(cluster_id.hex(), own.hex())

    @not_audited
    async def OfferCheckpoint(
        self, request: recovery_pb2.OfferCheckpointRequest, context: Any
    ) -> recovery_pb2.CheckpointOffer:
        self._check_cluster(request.cluster_id)
        member = self._member
        known = member.host.status.configuration
        if request.member not in (*known.voters, *known.voters_outgoing, *known.learners):
            raise FailedPrecondition(f"member {request.member} does not belong to this cluster")
        newest = member.store.newest_checkpoint()
        if newest is None or newest.index < request.index_min:
            member.host.submit(CheckpointWanted(request.index_min))
            raise Unavailable(
                f"there is no checkpoint from {request.index_min} on yet: try again",
                reason=Reason.NO_CHECKPOINT,
            )
        return recovery_pb2.CheckpointOffer(offered=descriptor_of(newest, member.config.member.id))

    @not_audited
    async def CompareState(
        self, request: recovery_pb2.StateQuery, context: Any
    ) -> recovery_pb2.StateReport:
        return await report_state(self._member, request)

    @not_audited
    async def FetchSnapshot(
        self, request: meta.FetchSnapshotRequest, context: Any
    ) -> AsyncIterator[meta.SnapshotPiece]:
        self._check_cluster(request.cluster_id)
        pieces = self._member.store.pieces(request.index, request.offset)
        newest = self._member.store.newest_checkpoint()
        term = newest.term if newest and newest.index == request.index else 0
        offset, report_at_ms = request.offset, 0
        piece = await asyncio.to_thread(next, pieces, b"")
        while piece:
            if (now_ms := self._member.clock.monotonic_ms()) >= report_at_ms:
                report_at_ms = now_ms + _PROGRESS_INTERVAL_MS
                with contextlib.suppress(Busy):
                    self._member.host.submit(CheckpointRead())
            following = await asyncio.to_thread(next, pieces, b"")
            yield meta.SnapshotPiece(
                index=request.index,
                term=term,
                offset=offset,
                bytes=piece,
                crc32=zlib.crc32(piece),
                last=not following,
            )
            offset += len(piece)
            piece = following

    @not_audited
    async def ExchangeDemand(self, request: meta.DemandReport, context: Any) -> meta.DemandTotals:
        self._member.require_leader()
        return sum_demand(self._member, request)

    @audited("id")
    async def JoinMember(self, request: meta.MemberRequest, context: Any) -> meta.JoinMemberReply:
        if self._cluster_id():
            # Note the address even without a leader, so that a majority that moved can reconnect.
            self._member.peer_addresses.configure(request.id, request.address)
        self._member.require_leader()
        await add_member(self._member, request)
        return meta.JoinMemberReply(
            cluster_id=self._cluster_id(),
            members=member_statuses(self._member),
            rejoin_index=rejoin_index(self._member, request.id),
        )
