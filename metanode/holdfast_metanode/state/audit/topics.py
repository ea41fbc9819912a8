"""The audit records of appends and fetches: one for each partition, with its offsets."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping

from holdfast_kvstore.security.audit import Category
from holdfast_kvstore.streams.batches import SUMMARY, Summary
from holdfast_metanode.audit.call import set_client_address
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2 as pb


def append_records(
    caller: audit.AuditRecord, operation: ns.WriteOperation, result: ns.OperationResult
) -> Iterator[audit.AuditRecord]:
    """Yields the records of an append, without the batches that were refused or repeated."""
    offsets: dict[int, list[int]] = defaultdict(list)
    summaries = map(Summary._make, SUMMARY.iter_unpack(operation.batches))
    for summary, appended in zip(summaries, result.appended, strict=True):
        if not (appended.HasField("error") or appended.is_duplicate):
            offsets[summary.partition] += appended.offset, appended.offset + summary.records - 1
    for partition, ends in offsets.items():
        record = _record(caller, "AppendRecords", operation.path, partition, ends[0], ends[-1])
        set_client_address(record, operation.client_address)
        yield record


def fetch_records(
    caller: audit.AuditRecord,
    topics: Mapping[str, pb.TopicRecord],
    request: pb.FetchRequest,
    reply: pb.FetchReply,
) -> Iterator[audit.AuditRecord]:
    """Yields the records of a fetch. They name whole segments, since the caller can read those."""
    for item, result in zip(request.items, reply.items, strict=True):
        if result.segments and topics[item.topic].audit == "all":
            first, end = result.segments[0].start_offset, result.segments[-1].end_offset
            record = _record(caller, "Fetch", item.topic, item.partition, first, end - 1)
            record.category = Category.READ
            yield record


def _record(
    caller: audit.AuditRecord, action: str, topic: str, partition: int, first: int, last: int
) -> audit.AuditRecord:
    record = audit.AuditRecord(
        action=action,
        path=topic,
        target=f"topic={topic}",
        detail=f"partition={partition} offsets={first}-{last}",
        outcome="done",
    )
    record.MergeFrom(caller)
    return record
