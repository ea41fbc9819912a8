"""The audit levels of volumes, and the record of one operation on a file."""

from __future__ import annotations

from holdfast_metanode.audit.call import set_client_address
from holdfast_metanode.audit.text import cleaned
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.store.interface import Reader
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import namespace_pb2 as ns

_DETAILS = ("recursive", "version", "upload", "part")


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
