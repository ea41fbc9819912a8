"""`cluster.streams`: the calls on topics at the level of record batches."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from holdfast._meta import metadata_methods as methods
from holdfast._streams import fetching
from holdfast._streams.appending import Appender, Item, StagedBatches, check_partition
from holdfast._streams.values import (
    Appended,
    Fetched,
    GroupOffset,
    TableProgress,
    TopicInfo,
    check_topic_has,
    group_offset_of,
    info_of,
)
from holdfast._volumes.namespace import Namespace
from holdfast._volumes.reencoding import set_redundancy
from holdfast.errors import (
    DeadlineExceeded,
    FailedPrecondition,
    HoldfastError,
    InvalidArgument,
    NotFound,
    VersionSkew,
)
from holdfast_kvstore.checks import check_integer, check_text
from holdfast_kvstore.metadata.calls import Method
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.security.audit import AUDIT_LEVELS, check_choice
from holdfast_kvstore.streams.limits import (
    FETCH_ITEMS_MAX,
    METADATA_BYTES_MAX,
    OFFSET_END,
    TOPICS_MAX,
    check_group_name,
    check_membership,
    check_topic_name,
    is_topic_name,
)
from holdfast_kvstore.streams.settings import SETTINGS, check_settings, given
from holdfast_kvstore.version import VERSION
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2 as pb

_OFFSET_MAX = 2**63 - 1
_WAIT_S_MAX = 3600
_POLL_S = 0.2
_SETTING_NAMES = (*SETTINGS, "partitions", "retention_ms", "retention_bytes", "max_batch_bytes")


class Streams:
    """Appends and fetches the record batches of many topics, as gateways need to. Thread-safe.

        (appended,) = cluster.streams.append([("events", 0, holdfast.encode_batch(records))])
        (fetched,) = cluster.streams.fetch([("events", 0, appended.offset, 1 << 20)])

    Calls with several items return an error in the place of each item that failed. Its
    `details["reason"]` identifies the cause.
    """

    def __init__(self, namespace: Namespace) -> None:
        self._namespace = namespace
        self._appender = Appender(namespace)

    # ------------------------------------------------------------------------ topics

    def create(
        self,
        name: str,
        *,
        exist_ok: bool = False,
        partitions: int | None = None,
        retention_ms: int | None = None,
        retention_bytes: int | None = None,
        max_batch_bytes: int | None = None,
        properties: Mapping[str, str] | None = None,
        redundancy: str | None = None,
        force: bool = False,
        audit: str | None = None,
        cleanup_policy: str | None = None,
        delete_retention_ms: int | None = None,
        min_compaction_lag_ms: int | None = None,
        max_compaction_lag_ms: int | None = None,
        min_cleanable_dirty_ratio: float | None = None,
        timestamp_type: str | None = None,
        timestamp_before_max_ms: int | None = None,
        timestamp_after_max_ms: int | None = None,
        offsets_retention_ms: int | None = None,
        table: str | None = None,
        table_interval_ms: int | None = None,
        table_hold_ms: int | None = None,
        function_hold_ms: int | None = None,
        table_mode: str | None = None,
        table_schema_registry: str | None = None,
    ) -> TopicInfo:
        """Creates a topic. Raises AlreadyExists. `TopicInfo` explains the other settings.

        Args:
            name: 1 to 249 letters, digits, ".", "_" and "-".
            exist_ok: Whether to return a topic that exists. If a setting that is given differs
                from the topic's, the call raises FailedPrecondition.
            partitions: From 1, the default, to 1024.
            retention_ms: How long a record is kept after its append: 7 days by default, or -1.
            retention_bytes: How much each partition keeps; by default -1, which means no limit.
            max_batch_bytes: The largest record batch: 1 MiB by default, and at most 8 MiB.
            properties: Up to 4 KiB of text, for the topic's users.
            redundancy: As for a volume.
            force: Whether to create it even if the cluster has too few hosts for the redundancy.
            audit: What the audit log records: "off", "writes" or "all"; by default the tenant's.
        """
        arguments = locals()
        settings = {it: arguments[it] for it in _SETTING_NAMES}
        request = _request(name, properties, settings, audit)
        request.exist_ok = bool(exist_ok)
        set_redundancy(request, redundancy, force)
        topic = self._change(methods.CREATE_TOPIC, request)
        if exist_ok:
            others = {"properties": properties, "redundancy": redundancy, "audit": audit}
            check_topic_has(info_of(topic), settings | others)
        return _confirmed(topic, request)

    def configure(
        self,
        name: str,
        *,
        properties: Mapping[str, str] | None = None,
        audit: str | None = None,
        redundancy: str | None = None,
        force: bool = False,
        **settings: float | str | None,
    ) -> TopicInfo:
        """Changes the settings of a topic, as `Topic.configure` does."""
        request = _request(name, properties, settings, audit)
        set_redundancy(request, redundancy, force)
        return _confirmed(self._change(methods.UPDATE_TOPIC, request), request)

    def reparse_table(self, name: str, *, timeout: float = 600.0) -> TableProgress:
        """Parses the error rows of a topic's table again, as `Topic.reparse_table` does."""
        if not timeout >= 0:
            raise InvalidArgument(f"timeout is {timeout!r}, and must not be negative")
        request, end_s = _request(name), time.monotonic() + timeout
        request.reparse_table = True
        asked = info = info_of(self._change(methods.UPDATE_TOPIC, request))
        if asked.table_progress is None or not asked.table_progress.reparse_at_ms:
            raise VersionSkew("parsing error rows again on metadata nodes", VERSION, "0.4.0")
        what = f"parsing the error rows of {asked.table} again"
        while (info.id, info.table) == (asked.id, asked.table):
            progress = info.table_progress
            assert progress is not None
            if not progress.reparse_at_ms:
                return progress
            if progress.problem:
                raise FailedPrecondition(f"{what} has failed, and is retried: {progress.problem}")
            if time.monotonic() >= end_s:
                raise DeadlineExceeded(f"{what} takes over {timeout:g} s, and goes on")
            time.sleep(_POLL_S)
            info = self.describe(name)
        raise FailedPrecondition(f"{what} has stopped: topic {name!r} no longer has that table")

    def delete(self, name: str) -> None:
        """Deletes a topic with its records and committed offsets. Raises NotFound."""
        self._change(methods.DELETE_TOPIC, _request(name))

    def describe(self, name: str) -> TopicInfo:
        """Returns a topic's settings and the range of each partition. Raises NotFound."""
        return info_of(self._namespace.call(methods.DESCRIBE_TOPIC, _request(name)))

    def describe_all(self) -> list[TopicInfo]:
        """Returns the topics that the key can access, sorted by name, without `ranges`."""
        pages = self._pages(methods.LIST_TOPICS, pb.TopicQuery())
        return [info_of(topic) for page in pages for topic in page.topics]

    def delete_records(self, name: str, partition: int, before: int | None = None) -> int:
        """Deletes a partition's records before an offset, or all. Returns its new start offset."""
        check_partition(name, partition)
        if before is not None:
            check_integer("before", before, 0, _OFFSET_MAX)
        request = pb.TopicRequest(topic=name, selected=[partition], before=before)
        return self._change(methods.DELETE_RECORDS, request).ranges[0].start_offset

    # ------------------------------------------------------------------------ records

    def new_producer_id(self) -> int:
        """Returns an id for an idempotent producer, whose first epoch is 0."""
        operation = ns.WriteOperation(kind=ns.WriteOperation.NEW_PRODUCER)
        return self._namespace.write(operation).position

    def append(self, items: Sequence[Item]) -> list[Appended | HoldfastError]:
        """Appends (topic, partition, one record batch) for each item, in order and durably.

        An idempotent producer that does not wait for each call passes `PipelinedBatch` items.
        """
        return self.commit(self.stage(items))

    def stage(self, items: Sequence[Item]) -> StagedBatches:
        """The first half of `append`: validates and stores the batches.

        The caller can then reuse their memory. This call can run while earlier batches commit.
        """
        return self._appender.stage(items)

    def commit(self, staged: StagedBatches) -> list[Appended | HoldfastError]:
        """The second half of `append`: checks producers' sequences, and assigns the offsets."""
        return self._appender.commit(staged)

    def fetch(
        self, wanted: Sequence[fetching.Wanted], *, max_bytes: int = 16 << 20, wait_s: float = 0
    ) -> list[Fetched | HoldfastError]:
        """Returns whole record batches of each (topic, partition, offset, max bytes).

        Args:
            wanted: The items to fetch. They are served in order, so rotate them for fairness. A
                `FetchByTime` item skips the batches outside its time range.
            max_bytes: The limit for all items together. The first batch is returned whatever its
                size.
            wait_s: How long to wait while no item has records or an error.
        """
        if not 0 <= wait_s <= _WAIT_S_MAX:
            raise InvalidArgument(f"wait_s is {wait_s!r}, and must be from 0 to {_WAIT_S_MAX}")
        return fetching.fetch(self._namespace, wanted, max_bytes, wait_s)

    def watch(
        self, positions: Sequence[tuple[str, int, int]], wait_s: float
    ) -> list[Fetched | HoldfastError]:
        """Waits at most 5 s for a record or an error at any of the (topic, partition, offset)
        positions, up to 2048. Returns each partition's range of offsets, and reads no records."""
        if not 0 <= wait_s <= _WAIT_S_MAX or len(positions) > FETCH_ITEMS_MAX:
            raise InvalidArgument(
                f"a watch takes up to {FETCH_ITEMS_MAX} positions, and no negative wait_s"
            )
        return fetching.watch(self._namespace, positions, wait_s)

    def offset_of_max_timestamp(self, name: str, partition: int) -> tuple[int, int] | None:
        """Returns the offset and time of the first record with the largest timestamp, or None."""
        return fetching.offset_of_max_timestamp(self._namespace, name, partition)

    def offset_for_time(self, name: str, partition: int, time_ms: int) -> tuple[int, int] | None:
        """Returns the offset and time of the first record of that time or later, or None."""
        return fetching.offset_for_time(self._namespace, name, partition, time_ms)

    # ------------------------------------------------------------------------ groups

    def commit_offsets(
        self,
        group: str,
        offsets: Mapping[tuple[str, int], int | tuple[int, str]],
        *,
        topic_id: int = 0,
        with_negative: bool = False,
    ) -> dict[tuple[str, int], HoldfastError]:
        """Stores an offset, or an offset and its metadata, for each (topic, partition).

        Returns the failures. If `topic_id` is given, an offset fails if its topic has another id.
        `with_negative` permits negative offsets, and needs feature level 10: Kafka's clients commit
        -2 for the start of a partition, and -1 for no position.
        """
        failed: dict[tuple[str, int], HoldfastError] = {}
        operations: dict[tuple[str, int], ns.WriteOperation] = {}
        for place, value in offsets.items():
            try:
                operations[place] = _commit(group, *place, value, with_negative)
                operations[place].topic = topic_id
            except HoldfastError as error:
                failed[place] = error
        outcomes = zip(operations, self._namespace.write_all([*operations.values()]), strict=True)
        return failed | {place: it for place, it in outcomes if isinstance(it, HoldfastError)}

    def committed(
        self, group: str, topics: Iterable[str] | None = None, *, with_negative: bool = False
    ) -> list[GroupOffset]:
        """Returns a group's offsets in `topics`, or in all topics that this client's key can
        access.

        Negative offsets are left out unless `with_negative` is set.
        """
        check_group_name(group)
        return list(map(group_offset_of, self._offsets(group, topics, with_negative)))

    def groups(self, topic: str | None = None) -> list[str]:
        """Returns the sorted names of the groups with committed offsets, in one topic or in any."""
        return sorted({offset.group for offset in self._offsets("", topic)})

    def check_group(self, group: str, *, as_member: bool = True) -> tuple[str, ...]:
        """Raises PermissionDenied unless this client's key may consume as a member of the group,
        or without `as_member`, may look at it.

        Returns the names of the topics that the key may read. A name may end with "*".
        """
        check_group_name(group)
        behind_all_topics = pb.TopicQuery(group=group, start_after="~", as_member=as_member)
        page = self._namespace.call(methods.LIST_OFFSETS, behind_all_topics)
        return tuple(page.readable)

    def check_can_commit(self, group: str, topics: Iterable[str]) -> None:
        """Raises QuotaExceeded if the tenant's metadata limit would refuse the group's offsets."""
        check_group_name(group)
        if names := [it for it in topics if is_topic_name(it)]:
            query = pb.TopicQuery(group=group, topics=names[:TOPICS_MAX], is_joining=True)
            self._namespace.call(methods.LIST_OFFSETS, query)

    def store_membership(self, group: str, data: bytes) -> None:
        """Stores a coordinator's description of a group's members for five minutes.

        `data` can have up to 512 KiB, and empty data deletes it. A key can store, replace and read
        only descriptions of members whose topics it may read. Raises QuotaExceeded.
        """
        check_membership(group, data)
        kind = ns.WriteOperation.STORE_MEMBERSHIP
        self._namespace.write(ns.WriteOperation(kind=kind, group=group, inline=data))

    def membership(self, group: str) -> bytes:
        """Returns what `store_membership` has kept, or empty bytes."""
        check_group_name(group)
        return self._namespace.call(methods.READ_MEMBERSHIP, pb.TopicQuery(group=group)).data

    def delete_group(
        self, group: str, topic: str | None = None, partitions: Iterable[int] | None = None
    ) -> None:
        """Deletes a group's offsets in all topics that this client's key can access, or only in
        `topic`, or only in its `partitions`. Raises NotFound if the group has none there."""
        names = [] if topic is None else [topic]
        if topic is None:
            names = sorted({it.topic for it in self.committed(group, with_negative=True)})
        if not names:
            raise NotFound(f"group {group!r} has no committed offsets", reason=Reason.NO_GROUP)
        check_group_name(group)
        selected = None if partitions is None else list(partitions)
        for name in names if selected != [] else ():
            for partition in selected or [0]:
                check_partition(name, partition)
            request = pb.TopicRequest(topic=name, group=group, selected=selected)
            self._change(methods.DELETE_OFFSETS, request)

    def _offsets(
        self, group: str, topics: Iterable[str] | None, with_negative: bool = False
    ) -> list[pb.CommittedOffset]:
        names = [topics] if isinstance(topics, str) else list(topics or ())
        for name in names:
            check_topic_name(name)
        if topics is not None and not names:
            return []
        query = pb.TopicQuery(group=group, topics=names, with_negative=with_negative)
        pages = self._pages(methods.LIST_OFFSETS, query)
        return [offset for page in pages for offset in page.offsets]

    def _pages(self, method: Method[pb.TopicPage], query: pb.TopicQuery) -> Iterator[pb.TopicPage]:
        while True:
            yield (page := self._namespace.call(method, query))
            if not page.next:
                return
            query.start_after = page.next

    def _change(self, method: Method[pb.TopicRecord], request: pb.TopicRequest) -> pb.TopicRecord:
        try:
            return self._namespace.change(method, request)
        finally:
            self._appender.forget(request.topic)


def _confirmed(topic: pb.TopicRecord, request: pb.TopicRequest) -> TopicInfo:
    """Returns the topic's info. Raises VersionSkew if a metadata node of 0.4.0 has ignored a
    setting that is new since."""
    info = info_of(topic)
    for name, value in given(request.settings).items():
        if getattr(info, name) != value:
            raise VersionSkew(f"{name} of topics on metadata nodes", VERSION, "0.4.0")
    return info


def _request(
    name: str,
    properties: Mapping[str, str] | None = None,
    settings: Mapping[str, Any] | None = None,
    audit: str | None = None,
) -> pb.TopicRequest:
    check_topic_name(name)
    if audit is not None:
        check_choice("audit", audit, AUDIT_LEVELS)
    request = pb.TopicRequest(topic=name, audit=audit)
    for setting, value in (settings or {}).items():
        if setting not in _SETTING_NAMES:
            raise InvalidArgument(f"a topic has no setting {setting!r}")
        if value is None:
            continue
        if setting in SETTINGS:
            check_settings({setting: value})
            setattr(request.settings, setting, value)
            continue
        least, most = (-1, _OFFSET_MAX) if setting.startswith("retention") else (1, 2**32 - 1)
        try:
            check_integer(setting, value, least, most)
        except InvalidArgument as error:
            raise InvalidArgument(error.message, reason=Reason(f"invalid_{setting}")) from None
        setattr(request, setting, value)
    for key, text in (properties or {}).items():
        check_text("the name of a property", key)
        check_text(f"property {key!r}", text)
        request.properties[key] = text
    return request


def _commit(
    group: str, name: str, partition: int, value: int | tuple[int, str], with_negative: bool
) -> ns.WriteOperation:
    offset, metadata = value if isinstance(value, tuple) else (value, "")
    check_group_name(group)
    check_partition(name, partition)
    check_integer("offset", offset, -OFFSET_END if with_negative else 0, _OFFSET_MAX)
    check_text("the metadata of an offset", metadata)
    return ns.WriteOperation(
        kind=ns.WriteOperation.COMMIT_OFFSET,
        path=name,
        group=group,
        partition=partition,
        offset=offset % (2 * OFFSET_END),
        # Truncate to one character above the limit, so that the cluster refuses overlong text.
        offset_metadata=metadata[: METADATA_BYTES_MAX + 1],
    )
