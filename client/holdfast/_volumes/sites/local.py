"""The site that a client is connected to. Calls on shared volumes pass through it as well."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from google.protobuf.message import Message

from holdfast._meta import metadata_methods as methods
from holdfast._session import Session
from holdfast._volumes.batcher import Batcher
from holdfast._volumes.slice_leases import SliceLeases
from holdfast.errors import HoldfastError, OutcomeUnknown
from holdfast_kvstore.metadata.calls import Method, Reply
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.waiting import Slots
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.identity_pb2 import RoleRequest
from holdfast_proto.sites_pb2 import SharingRequest
from holdfast_proto.streams_pb2 import TopicRequest
from holdfast_proto.triggers_pb2 import TriggerRequest

_Change = (
    SharingRequest
    | ns.WriteBatch
    | ns.VolumeRequest
    | ns.MergeRequest
    | ns.AccessKeyRequest
    | RoleRequest
    | TopicRequest
    | TriggerRequest
)


class LocalSite:
    """The batches, slice leases and calls of one `Cluster` at its own site. Thread-safe."""

    def __init__(self, session: Session) -> None:
        self.session = session
        wait_s = 2 * session.timeouts.metadata_s
        self.writes = Batcher(self._send_writes, wait_s)
        self.reads = Batcher(self._send_reads, wait_s)
        self.slice_leases = SliceLeases(self.writes.run)
        self._can_wait = False
        """Whether the metadata node that served the last read supports long polls (`wait_ms`)."""
        self._single_calls = Slots(64)

    def _send_writes(self, operations: list[ns.WriteOperation]) -> ns.BatchResults:
        reply = self.change(
            methods.WRITE_FILES, ns.WriteBatch(operations=operations, is_only_open=True)
        )
        self.slice_leases.grace_s = reply.grace_ms / 1000
        return reply

    def _send_reads(self, operations: list[ns.ReadOperation]) -> ns.BatchResults:
        return self.read_here(ns.ReadBatch(operations=operations))

    def read_here(self, batch: ns.ReadBatch) -> ns.BatchResults:
        batch.knows_fitted = True
        reply = self.call(methods.READ_FILES, batch)
        self._can_wait = reply.can_wait
        self.slice_leases.grace_s = reply.grace_ms / 1000
        return reply

    def call(self, method: Method[Reply], request: Message) -> Reply:
        """Makes one call. `Namespace` sends some of them to a volume's home instead."""
        return self.call_here(method, request)

    def call_here(self, method: Method[Reply], request: Message) -> Reply:
        session = self.session
        session.check_usable()
        if method.is_read or method is methods.WRITE_FILES:
            return session.metadata.call(method, request, session.timeouts.metadata_s)
        with self._single_calls.taken():
            return session.metadata.call(method, request, session.timeouts.metadata_s)

    def change(self, method: Method[Reply], request: _Change) -> Reply:
        """Makes a call that is applied only once, however often it is retried."""
        with self.changing(request):
            return self.call(method, request)

    @contextmanager
    def changing(self, request: _Change) -> Iterator[None]:
        """Gives a request a sequence number. Raises OutcomeUnknown if it may have been applied."""
        try:
            with self.session.metadata.numbered(request):
                yield
        except HoldfastError as error:
            if not error.retryable or error.reason is Reason.NOT_APPLIED:
                raise
            raise OutcomeUnknown(f"the change may or may not have been applied: {error}") from error
