"""The `Triggers` service: the triggers of the calling tenant."""

from __future__ import annotations

import contextlib
from itertools import islice
from typing import Any

from holdfast_kvstore.errors import HoldfastError, PermissionDenied
from holdfast_kvstore.triggers import check_spec, next_tick_ms
from holdfast_metanode.audit.rules import audited, not_audited
from holdfast_metanode.cluster.context import MemberContext, check_store_room
from holdfast_metanode.commands.files.context import STORE_FULL
from holdfast_metanode.services.calls.callers import (
    authenticate,
    authenticate_writer,
    calling_api_key,
)
from holdfast_metanode.state import triggers
from holdfast_metanode.state.namespace.change_log import count_changes
from holdfast_metanode.store.interface import Reader
from holdfast_proto import command_pb2 as records
from holdfast_proto.triggers_pb2 import TriggerPage, TriggerRecord, TriggerRequest
from holdfast_proto.triggers_pb2_grpc import TriggersServicer

_PAGE = 200


class TriggersService(TriggersServicer):
    """Serves triggers. The permission for a change is checked when its command is applied."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member

    @audited("name")
    async def PutTrigger(self, request: TriggerRequest, context: Any) -> TriggerRecord:
        return await self._change("put_trigger", request)

    @audited("name")
    async def BackfillTrigger(self, request: TriggerRequest, context: Any) -> TriggerRecord:
        return await self._change("backfill_trigger", request)

    @audited("name")
    async def DeleteTrigger(self, request: TriggerRequest, context: Any) -> TriggerRecord:
        return await self._change("delete_trigger", request)

    @not_audited
    async def ListTriggers(self, request: TriggerRequest, context: Any) -> TriggerPage:
        with await self._member.confirmed_view() as view:
            _, caller = authenticate(self._member, view)
            start = request.name.encode()[:128] + b"\0"
            found = triggers.scan_triggers(view.reader, caller.tenant_number, start)
            page = list(islice(found, _PAGE))
            reply = TriggerPage(next=page[-1].name if len(page) == _PAGE else "")
            for trigger in page:
                with contextlib.suppress(PermissionDenied):
                    triggers.require_rights(caller, trigger.spec)
                    reply.triggers.append(self._described(view.reader, trigger))
        return reply

    async def _change(self, operation: str, request: TriggerRequest) -> TriggerRecord:
        _, caller = await authenticate_writer(self._member)
        request.DiscardUnknownFields()
        arguments = records.TriggerCommand(principal=caller.principal, request=request)
        if operation == "put_trigger":
            check_spec(request.spec)
            check_store_room(self._member)
            arguments.creator = calling_api_key(self._member)
            if schedule := request.spec.schedule:
                arguments.due_at_ms = next_tick_ms(schedule, self._member.clock.unix_ms())
        command = records.Command()
        getattr(command, operation).CopyFrom(arguments)
        client_id = request.client_id and caller.session_prefix + request.client_id
        result = await self._member.proposer.propose(command, client_id, request.sequence)
        with self._member.machine.view() as view:
            return self._described(view.reader, result.trigger)

    def _described(self, reader: Reader, trigger: TriggerRecord) -> TriggerRecord:
        volume = triggers.volume_of(reader, trigger)
        trigger.backlog = count_changes(volume, trigger.progress.position, volume.position)
        try:
            triggers.target_of(reader, trigger, self._member.clock.unix_ms())
        except HoldfastError as error:
            trigger.problem = error.message
        if self._member.is_store_full():
            trigger.problem = STORE_FULL
        trigger.ClearField("deleted_volume")
        # Callers need to know only that a scan is running.
        if trigger.progress.HasField("scan"):
            trigger.progress.scan.Clear()
        return trigger
