"""The audit levels of volumes, and the records of operations on files and topics."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping

from holdfast_kvstore.security.audit import Category
from holdfast_kvstore.streams.batches import SUMMARY, Summary
from holdfast_metanode.audit.call import set_client_address
from holdfast_metanode.audit.text import cleaned
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.store.interface import Reader
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2 as pb

_DETAILS = ("recursive", "version", "upload", "part", "of_base")


def audit_level(reader: Reader, volume: ns.VolumeRecord) -> str:
    """Returns "" (off), "writes" or "all". A snapshot has the present level of its volume."""
    if not volume.snapshot:
        return volume.audit
    live = catalog.find_volume(reader, volume.tenant_number, volume.name)
    return "" if live is None else live.audit


def file_record(
    caller: audit.AuditRecord,
    volume: ns.VolumeRecord | None,
    operation: ns.WriteOperation | ns.ReadOperation,
    result: ns.OperationResult,
) -> audit.AuditRecord:
    """Returns the record of an operation, without a category. It never has a file's content."""
    record = audit.AuditRecord(
        action=_action(operation),
        volume="" if volume is None else catalog.full_name(volume),
        path=cleaned(operation.path),
        outcome="failed" if result.error.code else "done",
        code=result.error.code,
    )
    record.MergeFrom(caller)
    set_client_address(record, operation.client_address)
    details = [f"inode={result.entry.number}"] if result.entry.number else []
    if operation.by_number:  # The file was found by its inode, whatever the path says.
        details.append("path_is_claimed=True")
    for field, value in operation.ListFields():
        if field.name == "source":
            record.source = cleaned(value)
        elif field.name in _DETAILS:
            details.append(f"{field.name}={value!r:.64}")
    record.detail = cleaned(" ".join(details))
    return record


def _action(operation: ns.WriteOperation | ns.ReadOperation) -> str:
    """Returns "PutPart" for PUT_PART."""
    kind = operation.DESCRIPTOR.enum_types_by_name["Kind"].values_by_number.get(operation.kind)
    return "Unknown" if kind is None else str(kind.name).title().replace("_", "")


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
    """Yields a fetch's audit records. They cover whole topic segments, as the caller gets those."""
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
