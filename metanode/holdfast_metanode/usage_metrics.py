"""The leader's metrics by tenant, space, volume, topic and function, in a bounded number."""

from __future__ import annotations

import contextlib
import heapq
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice, takewhile
from typing import Any, NamedTuple

from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.functions import FUNCTION_PROPERTY, SOURCE_PROPERTY, Progress, first_progress
from holdfast_kvstore.runtime.metrics import Metric
from holdfast_metanode.state.accounting.limits import Allowance
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.streams import offsets, topics
from holdfast_metanode.state.streams.functions import held_ms, is_inbox
from holdfast_metanode.state.streams.table_progress import describe_table
from holdfast_metanode.state.view import StateView
from holdfast_proto import accounts_pb2
from holdfast_proto import meta_pb2 as meta
from holdfast_proto.command_pb2 import TenantRecord
from holdfast_proto.streams_pb2 import TopicRecord

SERIES_MAX = 1000
"""The most tenants, spaces, volumes, topics or functions that get series, of each kind."""
_SCANNED_MAX = 20_000
"""The most records of each kind that one scrape reads."""
_NEAR_QUOTA = 0.8
_LATE_TABLE_MS = 900_000


def _gauges(kind: str, labels: tuple[str, ...], **help_texts: str) -> tuple[Metric, ...]:
    return tuple(Metric(f"{kind}_{name}", "gauge", it, labels) for name, it in help_texts.items())


METRICS = (
    *_gauges(
        "tenant",
        ("tenant",),
        memory_bytes="Memory that the tenant's blocks occupy on all data nodes",
        flash_bytes="Flash that they occupy, counting every replica and parity chunk",
        volumes="Volumes of the tenant",
        volume_bytes="Sizes of the files in them",
        files="Files in them",
        topics="Topics of the tenant",
        topic_bytes="Sizes of the record batches in them",
        quota_bytes="Quota for the sizes of files and record batches together; 0 for none",
        quota_files="Quota for those files; 0 for none",
        stored_bytes="Flash for its files, versions, snapshots and topics, with redundancy",
        storage_limit_bytes="Limit on that flash; 0 for none",
        metadata_bytes="What its rows take of the metadata store",
        metadata_limit_bytes="Its present share of the metadata store; 0 for no limit",
        suspended="1 while its keys are refused, because it is suspended or being deleted",
    ),
    *_gauges(
        "space",
        ("tenant", "space"),
        memory_bytes="Memory that the space occupies on all data nodes",
        flash_bytes="Flash that the space occupies on all data nodes",
    ),
    *_gauges(
        "volume",
        ("tenant", "volume"),
        bytes="Sizes of the volume's files and unfinished uploads",
        files="Files of the volume",
        snapshots="Snapshots of the volume",
        quota_bytes="Quota for those sizes; 0 for none",
        quota_files="Quota for those files; 0 for none",
    ),
    *_gauges(
        "topic",
        ("tenant", "topic"),
        bytes="Sizes of the topic's record batches",
        inline_bytes="The part of them that is still in the metadata store",
        segments="Rows in the topic's index",
        groups="Consumer groups that have committed offsets in the topic",
        offset_bytes="Sizes of those offsets, which are in the metadata store",
        table_lag_records="Records that the topic's table lacks",
        table_lag_seconds="The age of the oldest of them",
        table_missed_records="Records that were deleted before the topic's table had them",
        table_error_rows="Rows of the topic's table that lack values of their records",
    ),
    *_gauges(
        "function",
        ("tenant", "function"),
        lost_events="Events that the function's topic has dropped before a worker got them",
        held_seconds="How long the retention of the function's topic has waited for the function",
    ),
    Metric(
        "usage_omitted",
        "gauge",
        "Tenants, spaces, volumes, topics or functions without series",
        ("kind",),
    ),
)


class _Row(NamedTuple):
    rank: tuple[bool, int]
    """The sort key: first whether the item is near a quota or late, then its size. Only the highest
    ranks get series."""
    labels: tuple[str, ...]
    values: dict[str, int]


def usage_values(
    view: StateView, loads: Sequence[meta.NodeLoad], share_bytes: int = 0, now_ms: int = 0
) -> dict[str, Any]:
    """Returns the values of `METRICS`. `loads` are the last heartbeats of the serving nodes."""
    records = list(islice(view.tenants(), _SCANNED_MAX))
    names = {tenant.number: tenant.name for tenant in records}
    usages = {number: catalog.usage_of(view.reader, number) for number in names}
    functions = list(_topic_functions(view, names))
    kinds = {
        "tenant": (_tenants(view, records, usages, loads, share_bytes), view.counters().tenants),
        "space": (_spaces(view, names, loads), sum(tenant.spaces for tenant in records)),
        "volume": (_volumes(view, names), sum(usage.volumes for usage in usages.values())),
        "topic": (_topics(view, names, now_ms), sum(usage.topics for usage in usages.values())),
        "function": (_functions(view, names, functions, now_ms), len(functions)),
    }
    values: dict[str, Any] = {metric.name: {} for metric in METRICS}
    for kind, (rows, count) in kinds.items():
        reported = heapq.nlargest(SERIES_MAX, islice(rows, _SCANNED_MAX), key=lambda row: row.rank)
        values["usage_omitted"][(kind,)] = max(0, count - len(reported))
        for row in reported:
            for name, value in row.values.items():
                values[f"{kind}_{name}"][row.labels] = value
    return values


def _tenants(
    view: StateView,
    tenants: Iterable[TenantRecord],
    usages: dict[int, meta.VolumeUsage],
    loads: Iterable[meta.NodeLoad],
    share_bytes: int,
) -> Iterator[_Row]:
    memory, flash = _sums((it.tenant_number, it) for load in loads for it in load.tenants)
    for tenant in tenants:
        number, usage = tenant.number, usages[tenant.number]
        account = Allowance.of(view, tenant, share_bytes).describe()
        limited = {
            "stored_bytes": account.stored_bytes,
            "storage_limit_bytes": account.storage_limit_bytes,
            "metadata_bytes": account.metadata_bytes,
            "metadata_limit_bytes": account.metadata_limit_bytes,
        }
        values = {
            "memory_bytes": memory[number],
            "flash_bytes": flash[number],
            "volumes": usage.volumes,
            "volume_bytes": usage.used_bytes - usage.topic_bytes,
            "topics": usage.topics,
            "topic_bytes": usage.topic_bytes,
            "files": usage.files,
            "quota_bytes": usage.quota_bytes,
            "quota_files": usage.quota_files,
            "suspended": int(tenant.state != accounts_pb2.TENANT_STATE_ACTIVE),
            **limited,
        }
        near = _is_near(usage.used_bytes, usage.quota_bytes, usage.files, usage.quota_files)
        near = near or _is_near(*limited.values())
        yield _Row((near, memory[number] + flash[number]), (tenant.name,), values)


def _spaces(
    view: StateView, names: dict[int, str], loads: Iterable[meta.NodeLoad]
) -> Iterator[_Row]:
    memory, flash = _sums((it.space_number, it) for load in loads for it in load.spaces)
    for tenant_number, tenant in names.items():
        for record in view.spaces_of(tenant_number):
            spec = SpaceSpec.decode(record.spec)
            values = {"memory_bytes": memory[spec.number], "flash_bytes": flash[spec.number]}
            yield _Row((False, sum(values.values())), (tenant, spec.name), values)


def _volumes(view: StateView, names: dict[int, str]) -> Iterator[_Row]:
    for tenant_number, tenant in names.items():
        for volume in catalog.scan_volumes(view.reader, tenant_number):
            nbytes = volume.used_bytes + volume.upload_bytes
            values = {
                "bytes": nbytes,
                "files": volume.files,
                "snapshots": volume.snapshots,
                "quota_bytes": volume.quota_bytes,
                "quota_files": volume.quota_files,
            }
            near = _is_near(nbytes, volume.quota_bytes, volume.files, volume.quota_files)
            yield _Row((near, nbytes), (tenant, volume.name), values)


def _topics(view: StateView, names: dict[int, str], now_ms: int) -> Iterator[_Row]:
    for tenant_number, tenant in names.items():
        for name in topics.topic_names(view.reader, tenant_number):
            if topic := topics.find_topic(view.reader, tenant_number, name):
                values = {
                    "bytes": topic.used_bytes,
                    "inline_bytes": topic.inline_bytes,
                    "segments": topic.segments,
                    "groups": topic.groups,
                    "offset_bytes": topic.offset_bytes,
                }
                describe_table(topic, now_ms)
                if topic.settings.table:
                    values |= {
                        "table_lag_records": topic.table_progress.lag_records,
                        "table_lag_seconds": topic.table_progress.lag_ms // 1000,
                        "table_missed_records": topic.table_progress.missed_records,
                        "table_error_rows": topic.table_progress.error_rows,
                    }
                is_late = topic.table_progress.lag_ms > _LATE_TABLE_MS
                alerts = is_late or topic.table_progress.error_rows > 0
                yield _Row((alerts, topic.used_bytes + topic.offset_bytes), (tenant, name), values)


def _topic_functions(view: StateView, names: dict[int, str]) -> Iterator[TopicRecord]:
    """For each function that reads from a source topic, yields the function's topic `fn.NAME`."""
    candidates = (
        topics.find_topic(view.reader, number, name)
        for number in names
        for name in takewhile(
            lambda it: it.startswith("fn."), topics.topic_names(view.reader, number, "fn.")
        )
    )
    for topic in filter(None, islice(candidates, _SCANNED_MAX)):
        if is_inbox(topic) and SOURCE_PROPERTY in topic.properties:
            yield topic


def _functions(
    view: StateView, names: dict[int, str], inboxes: Iterable[TopicRecord], now_ms: int
) -> Iterator[_Row]:
    reader, partitions_left = view.reader, _SCANNED_MAX
    for inbox in inboxes:
        source, lost, waited_ms = None, 0, 0
        with contextlib.suppress(InvalidArgument):  # A tenant may have set an invalid name.
            name = inbox.properties[SOURCE_PROPERTY]
            source = topics.find_topic(reader, inbox.tenant_number, name)
        if source is not None:
            if (partitions_left := partitions_left - source.partitions) < 0:
                return
            committed = offsets.committed(reader, source, inbox.name)
            progress = {it.partition: Progress.of(it.offset, it.metadata) for it in committed}
            for number, held in enumerate(topics.with_ranges(reader, source).ranges):
                done = progress.get(number) or first_progress(inbox.properties, held.start_offset)
                lost += done.lost_before(held.start_offset, held.restore_gaps)
                waited_ms = max(waited_ms, held_ms(reader, source, number, done.offset, now_ms))
        labels = (names[inbox.tenant_number], inbox.properties[FUNCTION_PROPERTY])
        yield _Row(
            (waited_ms > 0, lost), labels, {"lost_events": lost, "held_seconds": waited_ms // 1000}
        )


def _sums(
    loads: Iterable[tuple[int, meta.TenantLoad | meta.SpaceLoad]],
) -> tuple[Counter[int], Counter[int]]:
    memory, flash = Counter[int](), Counter[int]()
    for number, load in loads:
        memory[number] += load.memory_bytes
        flash[number] += load.flash_bytes
    return memory, flash


def _is_near(nbytes: int, quota_bytes: int, files: int, quota_files: int) -> bool:
    return 0 < _NEAR_QUOTA * quota_bytes <= nbytes or 0 < _NEAR_QUOTA * quota_files <= files
