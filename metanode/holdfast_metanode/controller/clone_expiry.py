"""Deletes the clones whose expiry has passed."""

from __future__ import annotations

from itertools import islice

from holdfast_kvstore.errors import ConditionFailed, HoldfastError, NotFound
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.security.audit import Category
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace import clones
from holdfast_metanode.state.namespace.diff_reads import state_name
from holdfast_metanode.state.view import StateView
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.accounts_pb2 import TENANT_STATE_ACTIVE
from holdfast_proto.audit_pb2 import AuditRecord

_NEXT_PASS_S = 2.0
_NEXT_PAGE_S = 0.2
_NEXT_DELETE_S = 0.02
_RECORDS_PER_STEP = 250
_WORK_PER_STEP = 2000
_DELETES_PER_PASS = 1000


class CloneExpiry:
    """Passes over all volumes in the order of their ids, and then deletes what it has found.

    A clone has a higher id than its origin. So the rest of a pass meets every clone of a candidate,
    except for those that are made meanwhile, which change the candidate's `clones_made`.
    """

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._rest_ms = member.config.volumes.gc_grace_s * 1000
        self._term = self._starts_at_ms = 0
        self._cursor: bytes | None = b""
        """None between the end of a pass and its last delete."""
        self._found: dict[int, records.Command] = {}
        self._resting_until_ms: dict[int, int] = {}
        """When each clone that was examined may be examined again."""

    async def step(self) -> float:
        """Examines some volumes or deletes one, and returns the seconds until the next step."""
        member, now_ms = self._member, self._member.clock.monotonic_ms()
        if self._term != member.host.role_status.term:
            # Mounts could not renew their sessions while the cluster was down.
            self._term, self._starts_at_ms = member.host.role_status.term, now_ms + self._rest_ms
            self._cursor, self._found = b"", {}
        if now_ms < self._starts_at_ms:
            return _NEXT_PASS_S
        if self._cursor is not None:
            with member.machine.view() as view:
                self._cursor = self._scan(view, self._cursor, now_ms)
            return _NEXT_PAGE_S
        if self._found:
            await self._delete(self._found.popitem()[1])
            return _NEXT_DELETE_S
        resting = self._resting_until_ms.items()
        self._cursor, self._resting_until_ms = b"", {it: ms for it, ms in resting if ms > now_ms}
        return _NEXT_PASS_S

    def _scan(self, view: StateView, cursor: bytes, now_ms: int) -> bytes | None:
        page, work = list(islice(view.reader.scan(tables.VOLUMES, cursor), _RECORDS_PER_STEP)), 0
        for count, (key, value) in enumerate(page, 1):
            volume = ns.VolumeRecord.FromString(value)
            self._found.pop(volume.origin_id, None)
            is_resting = self._resting_until_ms.get(volume.id, 0) > now_ms
            has_expired = 0 < volume.expiry.at_ms <= self._member.clock.unix_ms()
            if has_expired and not is_resting and len(self._found) < _DELETES_PER_PASS:
                self._resting_until_ms[volume.id] = now_ms + self._rest_ms
                work += self._examine(view, volume)
            if work > _WORK_PER_STEP or count == _RECORDS_PER_STEP:
                return key.removeprefix(tables.VOLUMES) + b"\0"
        return None

    def _examine(self, view: StateView, clone: ns.VolumeRecord) -> int:
        """Notes the command that deletes an expired clone, if it may go. Returns the work done."""
        tenant, now_ms = view.tenant_of_number(clone.tenant_number), self._member.clock.unix_ms()
        if tenant.state != TENANT_STATE_ACTIVE or not clones.is_due(view.reader, clone, now_ms):
            return 1
        is_unmerged, work = clones.find_unmerged_work(view.reader, clone)
        if is_unmerged and not clone.expiry.includes_unmerged:
            return work
        arguments = records.VolumeCommand(
            principal=records.Principal(tenant_number=tenant.number),
            request=ns.VolumeRequest(name=clone.name, force=True, if_state=state_name(clone)),
            expired=records.ExpiryGrounds(
                equal_base=0 if is_unmerged else clones.certain_base(view.reader, clone),
                clones_made=clone.clones_made,
            ),
        )
        record = AuditRecord(
            actor="lifecycle",
            action="DeleteVolume",
            category=Category.ADMIN,
            tenant=tenant.name,
            volume=clone.name,
            target=f"name={clone.name}",
            detail=f"expired has_unmerged_work={str(is_unmerged).lower()}",
        )
        self._found[clone.id] = records.Command(delete_volume=arguments, audit=record)
        return work

    async def _delete(self, command: records.Command) -> None:
        try:
            await self._member.proposer.propose(command)
        except HoldfastError as error:
            # WAIT says that a lease was recalled. That of a dead mount is gone by the next try.
            if not (isinstance(error, ConditionFailed | NotFound) or error.reason is Reason.WAIT):
                raise
