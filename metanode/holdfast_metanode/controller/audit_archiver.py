"""Moves the oldest records of large audit logs to the data nodes, and expires them there."""

from __future__ import annotations

import asyncio
import os
from collections import Counter
from itertools import islice

from holdfast_kvstore.errors import Expired, HoldfastError, Unavailable
from holdfast_kvstore.objects.slices import SLICE_ID_BYTES, size_class_for
from holdfast_metanode.cluster import segment_files
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.segment_files import AuditSegmentFiles
from holdfast_metanode.commands.audit.logs import archive_redundancy
from holdfast_metanode.controller.audit_mover import AuditMover
from holdfast_metanode.state import tables
from holdfast_metanode.state.audit import archive
from holdfast_metanode.state.audit.bounds import Bounds
from holdfast_metanode.state.audit.logs import HASH_BYTES, POSITIONS_PER_MS, is_expired, read_state
from holdfast_metanode.state.audit.queries import parsed
from holdfast_metanode.state.topology.requirements import has_places, is_durably_placed
from holdfast_metanode.state.view import StateView
from holdfast_metanode.store.interface import Reader
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import command_pb2 as records

_IDLE_S = 0.25
_BUSY_S = 0.01
_BUSY_STEPS = 100
"""After a segment is archived, this many steps use the short pause `_BUSY_S`, because writers may
be waiting for room in the log."""
_RETRY_S = 1.0
_FAILURES_TO_REPORT = 3
_HEADS_PER_STEP = 512
_SEGMENT_BYTES_MAX = 1 << 20
_SEGMENT_RECORDS_MAX = 4000
_SEGMENT_POSITIONS_MAX = 86_400_000 * POSITIONS_PER_MS
"""An audit segment spans at most a day, because it expires only as a whole."""
_SIZE_CLASSES = 3
_SHARES_MAX = 4


class AuditArchiver:
    """Archives audit records while this member leads. Each step finds its work in the state."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._grace_ms = member.config.volumes.gc_grace_s * 1000
        self._next_log = b""
        self._busy_steps = self._failures = 0

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(AuditMover(self._member, self._store, self._propose).run())
            await self._member.jobs.repeat(
                "archive_audit", self._paced_step, _IDLE_S, retry_s=_RETRY_S
            )

    async def _paced_step(self) -> float:
        try:
            self._busy_steps = _BUSY_STEPS if await self.step() else max(0, self._busy_steps - 1)
        except HoldfastError as error:
            self._failures += 1
            if self._failures >= _FAILURES_TO_REPORT:
                self._member.problems.report(
                    "audit_archive",
                    f"audit records cannot be moved to the data nodes: {error.message}",
                    "restart the data nodes that are down, or free some flash",
                )
            raise
        self._failures = 0
        self._member.problems.clear("audit_archive")
        return _BUSY_S if self._busy_steps else _IDLE_S

    async def step(self) -> bool:
        """Does what is due in some of the logs. Returns whether it has archived records."""
        member = self._member
        if not member.host.role_status.leads:
            return False
        with member.machine.view() as view:
            if (bounds := Bounds.of(view.reader)) is None:
                return False
            capacity = self._changed_capacity(view)
            large, expired = self._due(view.reader, bounds)
        if capacity is not None:
            await self._propose(audit.AuditCommand(capacity=capacity))
            return False
        for log in expired if member.clock.may_delete else ():
            await self._propose(audit.AuditCommand(expire=log))
        for log in large:
            await self._archive(log)
        return bool(large)

    def _changed_capacity(self, view: StateView) -> audit.AuditCapacity | None:
        """Returns the sizes of the store and of usable flash, or None if they are unchanged. A node
        that has not reported its flash is assumed to have the average size."""
        nodes = [node.id for node in view.map().nodes if node.takes_durable and node.weight]
        heard = (self._member.detector.heard_from(node) for node in nodes)
        sizes = [size for it in heard if it and (size := it.load.durable_capacity_bytes)]
        if not sizes:
            return None
        capacity = audit.AuditCapacity(
            store_bytes=self._member.config.raft.state_bytes_max,
            flash_bytes=sum(sizes) * len(nodes) // len(sizes) // archive_redundancy(view).owners,
        )
        noted = audit.AuditCapacity.FromString(view.reader.get(archive.CAPACITY) or b"")
        return None if capacity == noted else capacity

    def _due(self, reader: Reader, bounds: Bounds) -> tuple[list[bytes], list[bytes]]:
        """Returns which of the next logs are large, and which have an expired segment."""
        rows = list(islice(reader.scan(tables.AUDIT_HEADS, self._next_log), _HEADS_PER_STEP))
        self._next_log = rows[-1][0][1:] if len(rows) == _HEADS_PER_STEP else b""
        state, now_ms = read_state(reader), self._member.clock.unix_ms()
        large, expired = [], []
        for key, value in rows:
            log, head = key[1:], audit.AuditLogHead.FromString(value)
            if head.used_bytes >= min(bounds.backlog_bytes // 2, _SEGMENT_BYTES_MAX):
                large.append(log)
            oldest = next(archive.segments(reader, log), None) if head.segments else None
            if oldest is not None and is_expired(oldest.last_position, state, now_ms):
                expired.append(log)
        return large, expired

    async def _archive(self, log: bytes) -> None:
        member = self._member
        with member.machine.view() as view:
            content = _oldest_records(view.reader, log)
        if not content.entries:
            return
        segment, data, actors = await asyncio.to_thread(_sealed, content)
        with member.machine.view() as view:
            _add_shares(view.reader, segment, actors)
        await self._store(audit.AuditCommand(lease=segment), segment, data)
        step = audit.AuditCommand.Archive(log=log, segment=segment)
        await self._propose(audit.AuditCommand(archive=step))

    async def _store(
        self, begin: audit.AuditCommand, segment: audit.AuditSegment, data: bytes
    ) -> None:
        member = self._member
        # The tickets must expire before the slice can be collected. Otherwise a late put could
        # store a chunk that nothing refers to.
        until_ms = member.clock.unix_ms() + self._grace_ms * 3 // 2
        await self._propose(begin)
        with member.machine.view() as view:
            files = AuditSegmentFiles(member, view, [segment], until_ms, begin.move.redundancy)
            if (space := files.spaces.get(segment.slice)) is None:
                raise Expired("the lease on the segment has ended")
            map_, owners = view.map(), space.spec.redundancy.owners
            if not (is_durably_placed(map_, owners) and has_places(map_, owners, all_up=False)):
                raise Unavailable(f"the groups do not have {owners} owners with flash yet")
        await asyncio.to_thread(_write, files, segment, data)

    async def _propose(self, step: audit.AuditCommand) -> None:
        step.grace_ms = self._grace_ms
        await self._member.proposer.propose(records.Command(change_audit=step))


def _oldest_records(reader: Reader, log: bytes) -> audit.AuditSegmentContent:
    """Returns the next records to archive. Damaged ones are included, so verification finds
    them."""
    content, nbytes, end = audit.AuditSegmentContent(), 0, 0
    for key, value in islice(reader.scan(tables.AUDIT_RECORDS + log), _SEGMENT_RECORDS_MAX):
        position = int.from_bytes(key[-8:], "big")
        end = end or position + _SEGMENT_POSITIONS_MAX
        if nbytes >= _SEGMENT_BYTES_MAX or position > end:
            break
        content.entries.add(
            position=position, hash=value[:HASH_BYTES], record=value[HASH_BYTES:], is_indexed=True
        )
        nbytes += len(value)
    return content


def _sealed(content: audit.AuditSegmentContent) -> tuple[audit.AuditSegment, bytes, Counter[str]]:
    """Returns a new segment, its bytes, and the size of each actor's records."""
    entries, key = content.entries, os.urandom(segment_files.KEY_BYTES)
    data, actors, times, sequence = segment_files.encode(content, key), Counter[str](), [], 0
    for entry in entries:
        record = parsed(entry.record) or audit.AuditRecord()
        actors[record.actor] += HASH_BYTES + len(entry.record)
        times.append(record.time_ms or entry.position // POSITIONS_PER_MS)
        sequence = record.sequence or sequence + 1
    segment = audit.AuditSegment(
        first_position=entries[0].position,
        last_position=entries[-1].position,
        records=len(entries),
        last_sequence=sequence,
        last_hash=entries[-1].hash,
        earliest_ms=min(times),
        latest_ms=max(times),
        slice=os.urandom(SLICE_ID_BYTES),
        length=len(data),
        size_class=size_class_for(len(data), _SIZE_CLASSES),
        key=key,
    )
    return segment, data, actors


def _add_shares(reader: Reader, segment: audit.AuditSegment, actors: Counter[str]) -> None:
    accounts = Counter[str]()
    for actor, nbytes in actors.items():
        accounts[archive.account_of(reader, actor)] += nbytes
    for account, nbytes in accounts.most_common(_SHARES_MAX):
        share = nbytes * archive.stored_bytes(segment) // accounts.total()
        segment.shares.add(account=account, bytes=share)


def _write(files: AuditSegmentFiles, segment: audit.AuditSegment, data: bytes) -> None:
    with files:
        files.write(segment, data)
