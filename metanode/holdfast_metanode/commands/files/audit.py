"""Records the changes of a batch in the audit log, within the batch's own command."""

from __future__ import annotations

from holdfast_kvstore.security.audit import Category
from holdfast_metanode.commands.files.context import Batch
from holdfast_metanode.state.audit.bounds import Bounds
from holdfast_metanode.state.audit.files import append_records, audit_level, file_record
from holdfast_metanode.state.audit.logs import AuditLogs, log_id
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.streams import topics
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import namespace_pb2 as ns

_WORK_PER_RECORD = 4
_WORK_THAT_ENDS_A_BATCH = 1 << 30
"""The client sends the rest again, and is then told to wait for room in the log."""


class BatchAudit:
    """Created only for a batch that has used an audited volume or topic. `save` must end it."""

    def __init__(self, batch: Batch, caller: audit.AuditRecord) -> None:
        self._batch = batch
        self._caller = caller
        self._logs = AuditLogs(batch.writer, batch.now_ms)
        self._bounds = Bounds.of(batch.writer)

    def record(
        self, operation: ns.WriteOperation, result: ns.OperationResult, *, is_copy: bool
    ) -> None:
        """Records an operation that succeeded. A copy is also a read of its source volume."""
        batch = self._batch
        if operation.kind == ns.WriteOperation.APPEND_RECORDS:
            topic = topics.find_topic(batch.writer, batch.caller.tenant_number, operation.path)
            if topic is not None and topic.audit:
                for record in append_records(self._caller, operation, result):
                    self._append(record, Category.WRITE)
            return
        volume = batch.editor(operation.volume).volume
        record = file_record(self._caller, volume, operation, result)
        source = None
        if is_copy and operation.source_volume not in (0, volume.id):
            source = batch.tree(operation.source_volume).volume
            record.detail = f"source_volume={catalog.full_name(source)} {record.detail}".strip()
        if volume.audit:
            self._append(record, Category.WRITE)
        if source is not None and audit_level(batch.writer, source) == "all":
            record.volume, record.detail = catalog.full_name(source), f"to_volume={volume.name}"
            record.path, record.source, record.target = record.source, "", record.path
            self._append(record, Category.READ)

    def save(self) -> None:
        """Writes the heads of the logs."""
        self._logs.save()

    def _append(self, record: audit.AuditRecord, category: Category) -> None:
        record.tenant_number, record.category = self._batch.caller.tenant_number, category
        self._logs.append(record)
        self._batch.other_work += _WORK_PER_RECORD
        head = self._logs.head(log_id(record.tenant_number, category))
        if self._bounds and self._bounds.is_backlog_full(self._batch.writer, head, record.actor):
            self._batch.other_work += _WORK_THAT_ENDS_A_BATCH
