"""Audit logs on a state machine without processes."""

import asyncio
from types import SimpleNamespace

import holdfast
from holdfast_metanode.controller.audit_writer import AuditWriter
from holdfast_metanode.state import tables
from holdfast_metanode.state.audit import queries
from holdfast_metanode.state.audit.logs import log_id
from holdfast_metanode.upgrade.rules import LEVEL_MAX
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import command_pb2 as records
from tests.support.metanode.rig import MachineRig

LOG = log_id(1, "write")
DAY_MS = 86_400_000


class Logs(MachineRig):
    """A state machine, and the client's reader on top of its store."""

    def __init__(self):
        super().__init__()
        self.apply(raise_level=records.RaiseLevel(level=LEVEL_MAX))
        self.before_read = lambda: None

    def append(self, count, tenant=1, category="write"):
        record = audit.AuditRecord(
            tenant_number=tenant, tenant=f"t{tenant}", category=category, path="p" * 200
        )
        self.apply(append_audit=records.AppendAudit(records=[record] * count))

    def retain(self, **settings):
        self.apply(set_audit_retention=audit.AuditRetentionRequest(**settings))

    def log(self, tenant=None):
        def call(method, request):
            if method.reply is audit.AuditReadReply:
                self.before_read()
            with self.store.read() as reader:
                if method.reply is audit.AuditPage:
                    return queries.list_records(reader, tenant, request)
                if method.reply is audit.AuditLogsReply:
                    return queries.list_logs(reader, tenant, request.cursor)
                number = tenant or request.tenant_number
                return queries.read_log(reader, number, request.category, request.after)

        return holdfast.AuditLog(call, "AdminAudit")

    def usage(self):
        return {(it.tenant_number, it.category): it for it in self.log().usage()}

    def damage(self, change):
        with self.store.write() as writer:
            change(writer, list(writer.scan(tables.AUDIT_RECORDS + LOG)))

    def maintain(self, is_store_full=False):
        async def propose(command):
            self.apply(append_audit=command.append_audit)

        member = SimpleNamespace(
            host=SimpleNamespace(role_status=SimpleNamespace(leads=True)),
            has_level=lambda level: True,
            is_store_full=lambda: is_store_full,
            machine=self.machine,
            clock=SimpleNamespace(unix_ms=lambda: self.now_ms, may_delete=True),
            proposer=SimpleNamespace(propose=propose),
        )
        asyncio.run(AuditWriter(member, None).maintain())
