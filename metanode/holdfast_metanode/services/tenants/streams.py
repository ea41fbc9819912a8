"""The `Streams` service: the topics of the calling tenant, and reads from them."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from itertools import chain, islice
from typing import Any

from holdfast_kvstore.errors import InvalidArgument, PermissionDenied
from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.objects.limits import PAGE_MAX
from holdfast_kvstore.streams import limits, settings
from holdfast_metanode.audit.call import CALL
from holdfast_metanode.audit.rules import audited, not_audited
from holdfast_metanode.audit.text import cleaned
from holdfast_metanode.cluster.context import MemberContext, check_store_room
from holdfast_metanode.services.calls.callers import (
    authenticate,
    authenticate_writer,
    calling_api_key,
    tenant_number,
)
from holdfast_metanode.services.calls.file_audit import store_reads
from holdfast_metanode.services.calls.reading import read
from holdfast_metanode.services.calls.refusals import count_event
from holdfast_metanode.services.tenants.new_space import (
    durable_chunk_bytes_max,
    reencoding_room_bytes,
    wait_pool_placed,
)
from holdfast_metanode.services.tenants.table_keys import new_table_key
from holdfast_metanode.state.access import Caller
from holdfast_metanode.state.accounting.limits import Allowance
from holdfast_metanode.state.audit.files import fetch_records
from holdfast_metanode.state.namespace.slice_copies import describe_reencoding
from holdfast_metanode.state.streams import memberships, offsets, topics
from holdfast_metanode.state.streams.fetch import FetchPass
from holdfast_metanode.state.streams.table_progress import describe_table
from holdfast_metanode.state.view import StateView
from holdfast_metanode.store.interface import Reader
from holdfast_proto import command_pb2 as records
from holdfast_proto import streams_pb2 as pb
from holdfast_proto.streams_pb2_grpc import StreamsServicer

_GROUPS_PER_PAGE = limits.GROUPS_MAX
"""A page holds all groups of a topic, since an earlier release cannot resume within one."""


class StreamsService(StreamsServicer):
    """Serves topics. The permission for a change is checked when its command is applied."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._grace_ms = member.config.volumes.gc_grace_s * 1000

    @audited("topic")
    async def CreateTopic(self, request: pb.TopicRequest, context: Any) -> pb.TopicRecord:
        tenant, _ = await authenticate_writer(self._member)
        with self._member.machine.view() as view:
            exists = topics.find_topic(view.reader, tenant.number, request.topic) is not None
        chunk_bytes_max = 0
        if not exists:
            check_store_room(self._member)
            chunk_bytes_max = await durable_chunk_bytes_max(self._member)
        topic = await self._manage("create_topic", request, chunk_bytes_max)
        await wait_pool_placed(self._member, topic, f"topic {topic.name!r}")
        return topic

    @audited("topic")
    async def UpdateTopic(self, request: pb.TopicRequest, context: Any) -> pb.TopicRecord:
        if not request.redundancy:
            return await self._manage("update_topic", request)
        await authenticate_writer(self._member)
        check_store_room(self._member)
        what = f"the storage for {request.redundancy[:32]}"
        chunk_bytes_max = await durable_chunk_bytes_max(self._member)
        room_bytes = reencoding_room_bytes(self._member, request.redundancy)
        topic = await self._manage("update_topic", request, chunk_bytes_max, room_bytes)
        await wait_pool_placed(self._member, topic, what)
        return topic

    @audited("topic")
    async def DeleteTopic(self, request: pb.TopicRequest, context: Any) -> pb.TopicRecord:
        return await self._manage("delete_topic", request)

    @audited("topic")
    async def DeleteRecords(self, request: pb.TopicRequest, context: Any) -> pb.TopicRecord:
        return await self._manage("delete_records", request)

    @audited("topic", "group")
    async def DeleteOffsets(self, request: pb.TopicRequest, context: Any) -> pb.TopicRecord:
        return await self._manage("delete_offsets", request)

    async def _manage(
        self,
        operation: str,
        request: pb.TopicRequest,
        chunk_bytes_max: int = 0,
        room_bytes: int | None = None,
    ) -> pb.TopicRecord:
        _, caller = await authenticate_writer(self._member)
        request.DiscardUnknownFields()
        arguments = records.TopicCommand(
            principal=caller.principal,
            request=request,
            chunk_bytes_max=chunk_bytes_max,
            room_bytes=room_bytes,
            grace_ms=self._grace_ms,
        )
        if table := request.settings.table:
            settings.check_settings({"table": table})
            secret, now_ms = self._member.secret, self._member.clock.unix_ms()
            arguments.table_key.CopyFrom(
                new_table_key(secret, caller, request.topic, table, now_ms)
            )
            arguments.table_key.creator = calling_api_key(self._member)
        command = records.Command()
        getattr(command, operation).CopyFrom(arguments)
        client_id = request.client_id and caller.session_prefix + request.client_id
        return (await self._member.proposer.propose(command, client_id, request.sequence)).topic

    @not_audited
    async def DescribeTopic(self, request: pb.TopicRequest, context: Any) -> pb.TopicRecord:
        with await self._member.confirmed_view() as view:
            _, caller = authenticate(self._member, view)
            topic = topics.open_topic(view.reader, caller, request.topic)
            describe_reencoding(view.reader, topic)
            describe_table(topic, self._member.clock.unix_ms())
            return topics.with_ranges(view.reader, topic)

    @not_audited
    async def ListTopics(self, request: pb.TopicQuery, context: Any) -> pb.TopicPage:
        def first_page(view: StateView, caller: Caller) -> list[pb.TopicRecord]:
            page = list(islice(_covered(view.reader, caller, request), PAGE_MAX))
            for topic in page:
                describe_reencoding(view.reader, topic)
                describe_table(topic, self._member.clock.unix_ms())
            return page

        page = await read(self._member, first_page)
        return pb.TopicPage(topics=page, next=page[-1].name if len(page) == PAGE_MAX else "")

    @not_audited
    async def ListOffsets(self, request: pb.TopicQuery, context: Any) -> pb.TopicPage:
        answer = self._check_joining if request.is_joining else _list_offsets
        return await read(self._member, partial(answer, request))

    def _check_joining(self, query: pb.TopicQuery, view: StateView, caller: Caller) -> pb.TopicPage:
        """Raises QuotaExceeded if a group's first commit in one of its topics would be refused.

        An empty topic needs no commit, so it does not stop a group that works in other topics.
        """
        caller.require_group_member(query.group, view.rules())
        tenant = view.tenant_of_number(caller.tenant_number)
        if (allowance := Allowance.of(view, tenant, self._member.share_bytes())).is_full():
            found = list(_covered(view.reader, caller, query, Action.READ))
            new = [it for it in found if not offsets.has_group(view.reader, it, query.group)]
            if len(new) == len(found) > 0 or any(it.used_bytes for it in new):
                raise allowance.refusal()
        return pb.TopicPage()

    @not_audited
    async def ReadMembership(self, request: pb.TopicQuery, context: Any) -> pb.StoredMembership:
        with await self._member.confirmed_view() as view:
            _, caller = authenticate(self._member, view)
            limits.check_group_name(request.group)
            caller.require_group(request.group)
            now_ms = self._member.clock.unix_ms()
            data = memberships.read(view.reader, caller.tenant_number, request.group, now_ms)
        return pb.StoredMembership(data=data if memberships.is_open_to(caller, data) else b"")

    @not_audited
    async def Fetch(self, request: pb.FetchRequest, context: Any) -> pb.FetchReply:
        if len(request.items) > limits.FETCH_ITEMS_MAX:
            raise InvalidArgument(f"a fetch can name at most {limits.FETCH_ITEMS_MAX} partitions")
        clock = self._member.clock
        end_ms = clock.monotonic_ms() + min(request.wait_ms, limits.FETCH_WAIT_MS_MAX)
        # No other task runs between a pass and the start of the wait, so no append is missed.
        fetch = await read(self._member, partial(self._pass, request))
        if fetch.is_empty and (left_ms := end_ms - clock.monotonic_ms()) > 0:
            partitions = {(fetch.topics[item.topic].id, item.partition) for item in request.items}
            if await self._member.appends.appended(tenant_number(), partitions, left_ms / 1000):
                fetch = await read(self._member, partial(self._pass, request), has_read_point=True)
        await self._record(request, fetch)
        fetch.reply.grace_ms = self._grace_ms
        return fetch.reply

    async def _record(self, request: pb.FetchRequest, fetch: FetchPass) -> None:
        if not any(topic.audit == "all" for topic in fetch.topics.values()):
            return
        if found := list(fetch_records(CALL.get().record(), fetch.topics, request, fetch.reply)):
            segments = (segment for item in fetch.reply.items for segment in item.segments)
            disclosed = b"".join([it.SerializeToString(deterministic=True) for it in segments])
            await store_reads(self._member, request, found, disclosed)

    def _pass(self, request: pb.FetchRequest, view: StateView, caller: Caller) -> FetchPass:
        fetch = FetchPass(view.reader, caller, request)
        if caller.key is not None and not fetch.is_empty:
            denied = {
                item.topic: result.error
                for item, result in zip(request.items, fetch.reply.items, strict=True)
                if result.error.code == PermissionDenied.code
            }
            for name, error in denied.items():
                record = CALL.get().record()
                record.action, record.path = "Fetch", cleaned(name)
                record.code, record.detail = error.code, error.message
                count_event(self._member.refusals, view, record)
        return fetch


def _list_offsets(request: pb.TopicQuery, view: StateView, caller: Caller) -> pb.TopicPage:
    page = pb.TopicPage()
    if request.group:
        limits.check_group_name(request.group)
        caller.require_group(request.group)
        if request.as_member:
            caller.require_group_member(request.group, view.rules())
        page.readable.extend(caller.readable_topics)
    work, reader = 0, view.reader
    first, _, after = request.start_after.partition("/")
    for topic in _covered(reader, caller, request, Action.READ):
        if request.group:
            page.offsets.extend(
                offsets.committed(reader, topic, request.group, with_negative=request.with_negative)
            )
        else:
            found = offsets.groups_of(reader, topic, after if topic.name == first else "")
            groups = list(islice(found, _GROUPS_PER_PAGE))
            for group in filter(caller.covers_group, groups):
                page.offsets.add(topic=topic.name, group=group)
            if next(found, None):
                page.next = f"{topic.name}/{groups[-1]}"
                break
            work += len(groups)
        work += 1
        if work + len(page.offsets) >= PAGE_MAX:
            page.next = topic.name
            break
    return page


def _covered(
    reader: Reader, caller: Caller, query: pb.TopicQuery, action: Action | None = None
) -> Iterator[pb.TopicRecord]:
    """Yields the topics of a query that exist and that the caller's key covers, by name."""
    if len(query.topics) > limits.TOPICS_MAX:
        raise InvalidArgument(f"a query can name at most {limits.TOPICS_MAX} topics")
    first, is_within, _ = query.start_after.partition("/")
    names = sorted({name for name in query.topics if name > first})
    later = names if query.topics else topics.topic_names(reader, caller.tenant_number, first)
    for name in chain([first] if is_within else [], later):
        if caller.covers_topic(name, action) and (
            topic := topics.find_topic(reader, caller.tenant_number, name)
        ):
            yield topic
