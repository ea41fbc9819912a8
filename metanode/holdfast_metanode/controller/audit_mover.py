"""Gives the segments of the audit archive the redundancy that the cluster's size allows."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import islice

from holdfast_kvstore.cluster.cluster_map import NodeState
from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.errors import Corrupt, Expired
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.flash_room import room_bytes
from holdfast_metanode.cluster.segment_files import AuditSegmentFiles
from holdfast_metanode.commands.audit.logs import archive_redundancy
from holdfast_metanode.state import tables
from holdfast_metanode.state.audit import archive
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.slice_copies import copies_of
from holdfast_metanode.state.namespace.slices import find_slice
from holdfast_metanode.state.recovery import is_recovering
from holdfast_metanode.state.view import ARCHIVE_TENANT, StateView
from holdfast_proto import audit_pb2 as audit

_IDLE_S = 1.0
_BUSY_S = 0.02
_REST_S = 30.0
"""The pause after a pass that moved nothing. That happens while backups keep an old pool."""
_RETRY_S = 5.0
_ROWS_PER_STEP = 512

Store = Callable[[audit.AuditCommand, audit.AuditSegment, bytes], Awaitable[None]]
"""Proposes the command that begins a segment's copy, and then writes the segment's bytes."""
Propose = Callable[[audit.AuditCommand], Awaitable[None]]


class AuditMover:
    """Copies one segment at a time into another pool. Garbage collection deletes the old one."""

    def __init__(self, member: MemberContext, store: Store, propose: Propose) -> None:
        self._member, self._store, self._propose = member, store, propose
        self._next = b""

    async def run(self) -> None:
        await self._member.jobs.repeat(
            "move_audit_archive", self._step, _IDLE_S, when=self._may_work, retry_s=_RETRY_S
        )

    def _may_work(self) -> bool:
        member = self._member
        with member.machine.view() as view:
            return member.leads() and not is_recovering(view.reader)

    async def _step(self) -> float:
        member = self._member
        with member.machine.view() as view:
            if not (pools := _pools_to_leave(view)):
                return _IDLE_S
            if (segment := self._next_segment(view, pools)) is None:
                return _BUSY_S if self._next else _REST_S
            redundancy = archive_redundancy(view)
            room = room_bytes(view.map(), member.detector.loads(), redundancy)
            if room < archive.stored_bytes(segment) * redundancy.owners:
                return _REST_S
            files = AuditSegmentFiles(member, view, [segment])
        # Skip a lost or expired segment. The scan reports lost ones.
        with suppress(Corrupt, Expired):
            data = await asyncio.to_thread(_read, files, segment)
            move = audit.AuditCommand.Move(slice=segment.slice, redundancy=str(redundancy))
            await self._store(audit.AuditCommand(move=move), segment, data)
            move.is_written = True
            await self._propose(audit.AuditCommand(move=move))
        return _BUSY_S

    def _next_segment(self, view: StateView, pools: set[str]) -> audit.AuditSegment | None:
        rows = list(islice(view.reader.scan(tables.AUDIT_SEGMENTS, self._next), _ROWS_PER_STEP))
        for key, value in rows:
            self._next = key[1:] + b"\0"
            if archive.is_segment_key(key[1:]):
                segment = audit.AuditSegment.FromString(value)
                record = find_slice(view.reader, segment.slice)
                if record is not None and pools & copies_of(record).keys():
                    return segment
        if len(rows) < _ROWS_PER_STEP:
            self._next = b""
        return None


def _pools_to_leave(view: StateView) -> set[str]:
    """Returns the archive's pools that have the wrong redundancy. While a node is out, the cluster
    only seems smaller, so pools with a higher redundancy are not returned."""
    prefix = catalog.pool_key(ARCHIVE_TENANT, "")
    names = [key[len(prefix) :].decode() for key, _ in view.reader.scan(prefix)]
    if not names:
        return set()
    wanted = archive_redundancy(view).owners
    may_shrink = all(node.state is not NodeState.OUT for node in view.map().nodes)
    owners = {name: Redundancy.parse(name).owners for name in names}
    return {name for name, it in owners.items() if it < wanted or (it > wanted and may_shrink)}


def _read(files: AuditSegmentFiles, segment: audit.AuditSegment) -> bytes:
    with files:
        return files.read_bytes(segment)
