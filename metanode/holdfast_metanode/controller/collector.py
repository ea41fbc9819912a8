"""The leader's garbage collection: rows, chunks, hidden files, expired objects and segments."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

import structlog

from holdfast_kvstore.errors import HoldfastError
from holdfast_kvstore.reasons import Reason, reason_of
from holdfast_metanode.cluster.chunks import Chunks, SpaceAccess, space_access
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.rollback import may_delete_chunks
from holdfast_metanode.commands.volumes.collect_garbage import has_work
from holdfast_metanode.controller.clone_expiry import CloneExpiry
from holdfast_metanode.controller.reencoding.reencoder import Reencoder
from holdfast_metanode.controller.reencoding.releaser import Releaser
from holdfast_metanode.controller.topics.compactor import Compactor
from holdfast_metanode.controller.topics.merger import Merger
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.layer_sweep import HiddenRowScan
from holdfast_metanode.state.namespace.lifecycle import LifecycleScan
from holdfast_metanode.state.namespace.slices import (
    DELETE_TICKET_MS,
    due_slices,
    find_record,
    may_return,
)
from holdfast_metanode.state.recovery import is_recovering
from holdfast_metanode.state.view import StateView
from holdfast_native import NativeError
from holdfast_proto import command_pb2 as records
from holdfast_proto.audit_pb2 import AuditRecord

_LOG = structlog.get_logger("controller")
_IDLE_S = 0.5
_BUSY_S = 0.02
"""The pause between steps while there is work, which leaves most of the time to clients."""
_CHUNKS_PER_STEP = 2048
_GATHER_MS_MAX = 5000
_WAITS_MAX = 12


class _Garbage(NamedTuple):
    space: SpaceAccess
    slices: list[tuple[bytes, int]]


class Collector:
    """Runs the garbage collection jobs on the leader. Each step finds its work in the state."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._grace_ms = member.config.volumes.gc_grace_s * 1000
        self._hidden = HiddenRowScan(self._grace_ms)
        self._gathers_until_ms = 0
        self._lifecycle = LifecycleScan(self._grace_ms)
        self.counts = Counter(
            gc_steps=0,
            gc_failures=0,
            gc_slices_deleted=0,
            gc_slices_postponed=0,
            reencoded_bytes=0,
            topic_merges=0,
            topic_records_compacted=0,
            topic_compactions_postponed=0,
        )
        """Counters by metric name. Any thread may read them."""

    async def run(self) -> None:
        steps = {
            "sweep_rows": self._sweep_rows,
            "delete_slices": self._delete_slices,
            "drop_hidden_rows": self._drop_hidden_rows,
            "lifecycle": self._expire,
            "merge_segments": Merger(self._member, self.counts).step,
        }
        jobs: dict[str, Callable[[], Awaitable[float | None]]] = {
            "compact_topics": Compactor(self._member, self.counts).step,
            **{name: partial(self._paced, step) for name, step in steps.items()},
            "expire_clones": CloneExpiry(self._member).step,
            "reencode": Reencoder(self._member, self.counts).step,
            "release_copies": Releaser(self._member).step,
        }
        async with asyncio.TaskGroup() as tasks:
            for name, paced in jobs.items():
                tasks.create_task(
                    self._member.jobs.repeat(name, paced, _IDLE_S, when=self._may_collect)
                )

    async def _paced(self, step: Callable[[], Awaitable[bool]]) -> float:
        try:
            return _BUSY_S if await step() else _IDLE_S
        except HoldfastError as error:
            # The step must wait until another site releases a read lease.
            if error.reason is Reason.WAIT:
                return _IDLE_S
            self.counts["gc_failures"] += 1
            raise

    def _may_collect(self) -> bool:
        if not self._member.clock.may_delete:
            return False
        with self._member.machine.view() as view:
            return self._member.host.role_status.leads and not is_recovering(view.reader)

    async def _propose(self, step: records.CollectGarbage) -> None:
        step.grace_ms, step.is_store_full = self._grace_ms, self._member.is_store_full()
        await self._member.proposer.propose(records.Command(collect_garbage=step))
        self.counts.update(gc_steps=1, gc_slices_postponed=len(step.postponed_slices))

    async def _sweep_rows(self) -> bool:
        with self._member.machine.view() as view:
            is_due = has_work(view.reader, self._member.clock.unix_ms())
        if is_due:
            await self._propose(records.CollectGarbage())
        return is_due

    async def _drop_hidden_rows(self) -> bool:
        with self._member.machine.view() as view:
            now_ms = self._member.clock.monotonic_ms()
            rows = self._hidden.step(view.reader, view.applied().index, now_ms)
        if rows:
            await self._propose(records.CollectGarbage(hidden_rows=rows))
        return bool(rows)

    async def _expire(self) -> bool:
        with self._member.machine.view() as view:
            tenant_number, operations = self._lifecycle.step(
                view.reader, self._member.clock.unix_ms()
            )
            tenant = view.tenant_of_number(tenant_number).name if operations else ""
        if operations:
            batch = records.WriteFiles(
                principal=records.Principal(tenant_number=tenant_number),
                operations=operations,
                grace_ms=self._grace_ms,
                caller=AuditRecord(actor="lifecycle", tenant=tenant),
            )
            await self._write(batch)
        return bool(operations)

    async def _write(self, batch: records.WriteFiles) -> None:
        """Proposes `batch`, retrying operations that wait for a subtree lease or a read lease."""
        for _ in range(_WAITS_MAX):
            done = await self._member.proposer.propose(records.Command(write_files=batch))
            pairs = zip(batch.operations, done.batch.results, strict=False)
            waiting = [
                each for each, result in pairs if reason_of(result.error.details) is Reason.WAIT
            ]
            if not waiting:
                return
            del batch.operations[:]
            batch.operations.extend(waiting)
            await asyncio.sleep(_IDLE_S)

    async def _delete_slices(self) -> bool:
        """Deletes due slices. Each step has a high fixed cost, so after a step with few slices it
        pauses to let more become due."""
        if self._member.clock.monotonic_ms() < self._gathers_until_ms:
            return False
        with self._member.machine.view() as view:
            if next(due_slices(view.reader, self._member.clock.unix_ms()), None) is None:
                return False
            if not may_delete_chunks(self._member, view):
                return False
            garbage, without_chunks = self._due_garbage(view)
        deleted: list[bytes] = []
        postponed: list[bytes] = []
        for each in garbage:
            with self._member.machine.view() as view:
                # Check again: a data node may have returned since the first check.
                if not may_delete_chunks(self._member, view):
                    break
                chunks = Chunks(view.map(), self._member.node_ca())
            try:
                done = set(await asyncio.to_thread(_delete, chunks, each))
            except NativeError as error:
                _LOG.warning("failed to delete unreferenced chunks", error=str(error))
                done = set()
            for slice_id, _ in each.slices:
                (deleted if slice_id in done else postponed).append(slice_id)
        if postponed:
            _LOG.info("some unreferenced chunks will be deleted later", slices=len(postponed))
        # Even an empty step advances the state's time, which makes further slices due.
        step = records.CollectGarbage(
            deleted_slices=without_chunks + deleted, postponed_slices=postponed
        )
        await self._propose(step)
        self.counts["gc_slices_deleted"] += len(deleted)
        chunks_due = sum(count for each in garbage for _, count in each.slices)
        if deleted and chunks_due + len(without_chunks) < _CHUNKS_PER_STEP:
            rest_ms = min(self._grace_ms // 4, _GATHER_MS_MAX)
            self._gathers_until_ms = self._member.clock.monotonic_ms() + rest_ms
        return bool(deleted) or not postponed

    def _due_garbage(self, view: StateView) -> tuple[list[_Garbage], list[bytes]]:
        """Returns the due slices by space, and the due slices that have no chunks left to delete.

        Expiry is judged by the time of the last applied command, not by this member's clock. That
        time never goes back, so no later command can renew a due slice. A deleted slice may later
        be copied here again. The delete tickets for such a slice expire soon after the last
        command's time, so that a paused or deposed leader cannot delete the new copy.
        """
        now_ms = view.counters().now_ms
        is_late = self._member.clock.unix_ms() > now_ms + DELETE_TICKET_MS // 4
        by_space: dict[tuple[int, int | None], _Garbage] = {}
        without_chunks, chunks = [], 0
        for slice_id in due_slices(view.reader, now_ms):
            until_ms = now_ms + DELETE_TICKET_MS if may_return(view.reader, slice_id) else None
            if until_ms and is_late:
                # The tickets would expire too soon. Even an empty step updates the state's time.
                break
            record = find_record(view.reader, slice_id)
            assert record is not None, "a queued slice has a record"
            pool = catalog.find_pool(view.reader, record.tenant_number, record.redundancy)
            if pool is None or not record.chunks or record.size_class >= len(pool.spaces):
                without_chunks.append(slice_id)
            else:
                number = pool.spaces[record.size_class]
                if (number, until_ms) not in by_space:
                    space = space_access(self._member, view, record.tenant_number, number, until_ms)
                    by_space[number, until_ms] = _Garbage(space, [])
                by_space[number, until_ms].slices.append((slice_id, record.chunks))
            chunks += max(1, record.chunks)
            if chunks >= _CHUNKS_PER_STEP:
                break
        return list(by_space.values()), without_chunks


def _delete(chunks: Chunks, garbage: _Garbage) -> list[bytes]:
    with chunks:
        return chunks.delete(garbage.space, garbage.slices)
