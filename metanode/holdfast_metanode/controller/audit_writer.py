"""Stores the refusals that this member has counted. On the leader, it also expires records."""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress

from holdfast_kvstore.errors import HoldfastError, NotLeader
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.controller.audit_archiver import AuditArchiver
from holdfast_metanode.raft.channels import Channels
from holdfast_metanode.state.audit.logs import has_expired_records, read_state
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import command_pb2 as records

_APPEND = "/holdfast.v1.MemberAudit/AppendRecords"
_INTERVAL_S = 0.25
_CALL_DEADLINE_S = 5.0
_EXPIRY_SLACK_MS = 60_000
"""How long an expired record may stay, so that one command can drop many of them."""


class AuditWriter:
    """Stores refusals in batches. A retry reuses the sequence number, so none is stored twice."""

    def __init__(self, member: MemberContext, channels: Channels) -> None:
        self._member = member
        self._channels = channels
        self._batch = audit.AuditAppendRequest(client_id=os.urandom(16))

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(AuditArchiver(self._member).run())
            tasks.create_task(self._member.jobs.repeat("write_audit", self._write, _INTERVAL_S))

    async def _write(self) -> None:
        await self._store_batch(only_due=True)
        await self.maintain()

    async def drain(self, deadline_s: float) -> None:
        """Tries to store all waiting refusals, before the member stops."""
        with suppress(HoldfastError, TimeoutError):
            async with asyncio.timeout(deadline_s):
                while await self._store_batch(only_due=False):
                    pass

    async def maintain(self) -> None:
        member = self._member
        if not (member.host.role_status.leads and member.clock.may_delete):
            return
        is_full = member.is_store_full()
        with member.machine.view() as view:
            is_due = read_state(view.reader).is_store_full != is_full or has_expired_records(
                view.reader, member.clock.unix_ms() - _EXPIRY_SLACK_MS
            )
        if is_due:
            step = records.AppendAudit(is_store_full=is_full)
            await member.proposer.propose(records.Command(append_audit=step))

    async def _store_batch(self, *, only_due: bool) -> bool:
        member, batch = self._member, self._batch
        if not batch.records:
            batch.records.extend(member.refusals.take(only_due=only_due))
            if not batch.records:
                return False
            batch.sequence += 1
        if member.host.role_status.leads:
            command = records.Command(append_audit=records.AppendAudit(records=batch.records))
            await member.proposer.propose(command, batch.client_id, batch.sequence)
        elif (address := member.leader_address()) is None:
            raise NotLeader(None)
        else:
            await self._channels.call(address, _APPEND, batch, audit.AuditAck, _CALL_DEADLINE_S)
        batch.ClearField("records")
        return True
