"""Schedules the leader's scans, and confirms and reports what they find.

A chunk is *lost* once all nodes of its group have responded, and a read confirms that it is gone.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeVar

from holdfast_kvstore.errors import Unavailable
from holdfast_kvstore.objects.slices import SLICE_CHUNKS_MAX, SLICE_ID_BYTES, chunk_key
from holdfast_kvstore.runtime.backoff import Backoff
from holdfast_metanode.cluster.chunks import Chunks, SpaceAccess, space_access
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.rollback import begin_recovery
from holdfast_metanode.cluster.scan_results import ScanResult, stored_summary
from holdfast_metanode.controller.scan.comparison import (
    Comparison,
    Differences,
)
from holdfast_metanode.controller.scan.lost_files import LostFiles
from holdfast_metanode.controller.scan.orphans import Orphans, count_newer
from holdfast_metanode.controller.scan.pages import Pages
from holdfast_metanode.controller.scan.search import Search
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace.slice_copies import copies_of, retired_key
from holdfast_metanode.state.namespace.slices import find_record
from holdfast_metanode.state.recovery import recovery_of
from holdfast_metanode.state.view import StateView
from holdfast_native import KeyStatus
from holdfast_proto import command_pb2 as records
from holdfast_proto.recovery_pb2 import RecoveryCommand, Relocations, ScanSummary

_LOOK_S = 0.25
_SLICE_S = 0.02
"""How long a background scan works between two pauses."""
_KEYS_PER_CALL = 2048
_Result = TypeVar("_Result")


class Scanner:
    """Scans while this member leads: at an interval, after changes, and when an operator asks."""

    def __init__(self, member: MemberContext) -> None:
        self._member, self._scans = member, member.scans
        self._pages = Pages(member.machine, self._pause)
        self._stopping = threading.Event()
        self._working_since_s = 0.0
        self._orphans = Orphans(member, self._open, self._pause)
        self._seen: tuple[int, ...] | None = None
        """The last result of `_cluster_state`."""
        self._due_s, self._retries = 0.0, 0

    async def run(self) -> None:
        await self._member.jobs.repeat("scan", self._look, _LOOK_S)

    async def _look(self) -> None:
        scans, state, now_s = self._scans, self._cluster_state(), time.monotonic()
        settings = self._member.config.scan
        if state is None:
            self._seen = scans.last = None
            self._orphans.forget()
        elif state != self._seen or scans.is_outdated:
            settled_s = now_s + settings.delay_ms / 1000
            self._due_s = settled_s if self._seen is None else min(self._due_s, settled_s)
            self._seen, self._retries, scans.is_outdated = state, 0, False
        self._report()
        if state is None or (now_s < self._due_s and scans.awaited <= scans.begun):
            return
        rest_s: float = settings.interval_s
        if await self._scan():
            self._retries = 0
        else:
            rest_s = Backoff(settings.retry_ms / 1000, rest_s).pause_s(self._retries)
            self._retries += 1
        now_s = time.monotonic()
        self._due_s = now_s + rest_s
        if (due_s := self._orphans.due_s) is not None:
            self._due_s = min(self._due_s, max(due_s, now_s + settings.delay_ms / 1000))

    def _cluster_state(self) -> tuple[int, ...] | None:
        """Returns numbers that change when data may have been lost; None if no scan may run."""
        member = self._member
        with member.machine.view() as view:
            recovery = recovery_of(view.reader)
            if not (member.host.role_status.leads and view.bootstrapped()) or recovery.awaits_nodes:
                return None
            has_pools, map_ = next(view.reader.scan(tables.POOLS), None) is not None, view.map()
        heard = (member.detector.heard_from(node.id) for node in map_.nodes if has_pools)
        corrupt = sum(each.load.corrupt for each in heard if each is not None)
        return member.host.role_status.term, map_.epoch, corrupt, recovery.is_recovering

    async def _scan(self) -> bool:
        """Runs a scan. Returns whether it finished and found every chunk fully redundant."""
        scans, problems = self._scans, self._member.problems
        scans.begun += 1
        try:
            result = await self._find(scans.begun)
        except asyncio.CancelledError:
            raise
        except BaseException as error:  # A panic of native code is not an Exception.
            self._member.jobs.note_error("scan", error)
            scans.failure = scans.begun, getattr(error, "message", str(error))
            problems.report("scan", f"the scan failed: {scans.failure[1]}", "it will be retried")
            return False
        else:
            scans.last, found = result, result.summary
            problems.clear("scan")
            self._report()
            return not (found.degraded_chunks or found.unavailable_chunks or found.lost_chunks)
        finally:
            scans.ended.set()
            scans.ended = asyncio.Event()

    async def _find(self, number: int) -> ScanResult:
        member, started_at_ms = self._member, self._member.clock.unix_ms()
        may_delete = self._orphans.is_due and member.clock.may_delete
        found, is_search_over = await self._compare()
        result = ScanResult(number, found.summary)
        if lost := await self._in_thread(lambda: self._confirm(found)):
            await self._in_thread(LostFiles(self._pages, lost, result).run)
        await self._settle_orphans(found, may_delete=may_delete and is_search_over)
        with member.machine.view() as view:
            recovery = recovery_of(view.reader)
        if recovery.is_searching and is_search_over and not recovery.is_recovering:
            await self._propose(RecoveryCommand(end_search=True))
        found.summary.started_at_ms = started_at_ms
        found.summary.ended_at_ms = member.clock.unix_ms()
        with member.machine.view() as view:
            stored = stored_summary(view.reader) or ScanSummary()
            if recovery_of(view.reader).is_recovering:
                found.summary.unknown_space_bytes = self._unknown_space_bytes(view)
        before = self._scans.last or ScanResult(0, stored)
        if (
            found.summary.unavailable_chunks
            and found.summary.lost_files < before.summary.lost_files
        ):
            # Keep the earlier findings: a loss cannot be confirmed while its owners are down.
            result.lost, found.summary.lost_files = before.lost, before.summary.lost_files
            found.summary.lost_chunks = before.summary.lost_chunks
        if stored.lost_files != found.summary.lost_files:
            await self._propose(RecoveryCommand(note_scan=found.summary))
        return result

    async def _propose(self, step: RecoveryCommand) -> None:
        await self._member.proposer.propose(records.Command(recovery=step))

    async def _compare(self) -> tuple[Differences, bool]:
        """Runs a comparison. After a restore, it also searches other pools for lost slices, records
        where it finds them, and compares again.

        Returns the differences, and whether it is certain that no orphan is a copy of a lost slice.
        """
        member, moved_before = self._member, set[bytes]()
        while True:
            await member.proposer.read_point()
            found = await self._in_thread(lambda: Comparison(member, self._pages).run())
            with member.machine.view() as view:
                if not recovery_of(view.reader).is_searching:
                    return found, True
            search = Search(member, found, self._open, self._pause)
            await self._in_thread(search.run)
            if not (moved := {item.slice for item in search.items}) - moved_before:
                return found, not (search.is_in_doubt or moved or found.summary.unavailable_chunks)
            moved_before |= moved
            for first in range(0, len(search.items), _KEYS_PER_CALL):
                items = search.items[first : first + _KEYS_PER_CALL]
                await self._propose(RecoveryCommand(relocate=Relocations(items=items)))

    async def _settle_orphans(self, found: Differences, *, may_delete: bool) -> None:
        member = self._member
        await member.proposer.read_point()  # The epoch may have risen during the census.
        with member.machine.view() as view:
            epoch, recovery = view.epoch(), recovery_of(view.reader)
        if recovery.is_recovering:
            self._orphans.forget()
        elif newer := count_newer(found, epoch):
            self._orphans.forget()
            found.summary.unexplained_chunks = len(found.orphans)
            cause = f"the data nodes have {newer} chunks that are newer than the metadata"
            await begin_recovery(member, recovery.generation, cause)
        else:
            settle = partial(self._orphans.settle, found, recovery.approved_epoch, may_delete)
            await self._in_thread(settle)

    def _unknown_space_bytes(self, view: StateView) -> int:
        heard = (self._member.detector.heard_from(node.id) for node in view.map().nodes)
        return sum(
            space.flash_bytes
            for each in heard
            if each is not None and each.usage is not None
            for space in each.usage.spaces
            if view.reader.get(tables.u32_key(tables.SPACES, space.space_number)) is None
        )

    async def _in_thread(self, work: Callable[[], _Result]) -> _Result:
        self._working_since_s = time.monotonic()
        try:
            return await asyncio.to_thread(work)
        except asyncio.CancelledError:
            self._stopping.set()
            raise

    def _pause(self) -> None:
        """Sleeps to keep a scan to its share of time. Raises Unavailable if it must stop."""
        worked_s = min(time.monotonic() - self._working_since_s, 1.0)
        if worked_s >= _SLICE_S:
            if self._scans.awaited < self._scans.begun:
                self._stopping.wait(worked_s * (100 / self._member.config.scan.busy_percent - 1))
            self._working_since_s = time.monotonic()
        if self._stopping.is_set() or not self._member.host.role_status.leads:
            raise Unavailable("this member is no longer the leader")

    def _open(self, found: Differences, number: int) -> tuple[Chunks, SpaceAccess]:
        with self._member.machine.view() as view:
            space = space_access(self._member, view, found.spaces[number].tenant_number, number)
            return Chunks(view.map(), self._member.node_ca()), space

    def _confirm(self, found: Differences) -> dict[bytes, int]:
        """Looks up the suspect chunks as a client would. Returns a mask of lost ones by slice."""
        lost: dict[bytes, int] = defaultdict(int)
        batches: dict[int, list[bytes]] = defaultdict(list)
        for (number, slice_id), bits in found.suspects.items():
            indices = (index for index in range(SLICE_CHUNKS_MAX) if bits >> index & 1)
            batches[number] += [chunk_key(slice_id, index) for index in indices]
            if len(batches[number]) >= _KEYS_PER_CALL:
                self._confirm_batch(found, number, batches.pop(number), lost)
        for number, keys in batches.items():
            self._confirm_batch(found, number, keys, lost)
        return dict(lost)

    def _statuses(self, found: Differences, number: int, keys: list[bytes]) -> Sequence[int]:
        with self._member.machine.view() as view:
            if not view.map().nodes:  # No data node is left that could return with a chunk.
                return [KeyStatus.MISS] * len(keys)
        chunks, space = self._open(found, number)
        with chunks:
            return chunks.exists(space, keys)

    def _confirm_batch(
        self, found: Differences, number: int, keys: list[bytes], lost: dict[bytes, int]
    ) -> None:
        self._pause()
        statuses = self._statuses(found, number, keys)
        with self._member.machine.view() as view:
            for key, status in zip(keys, statuses, strict=True):
                slice_id, pool = key[:SLICE_ID_BYTES], found.pools[number]
                record = find_record(view.reader, slice_id)
                if record is None or not copies_of(record).get(pool):
                    record = find_record(view.reader, retired_key(slice_id, pool))
                if record is None or not (record.references or record.held_by):
                    continue
                if status == KeyStatus.MISS and not record.references:
                    found.summary.lost_held_chunks += 1
                elif status == KeyStatus.MISS:
                    found.summary.lost_chunks += 1
                    lost[slice_id] |= 1 << int.from_bytes(key[SLICE_ID_BYTES:])
                elif status == KeyStatus.HIT:
                    found.summary.degraded_chunks += 1
                else:
                    found.summary.unavailable_chunks += 1

    def _report(self) -> None:
        problems = self._member.problems
        with self._member.machine.view() as view:
            found = self._scans.summary(view.reader) or ScanSummary()
        text = "1 file is lost" if found.lost_files == 1 else f"{found.lost_files} files are lost"
        advice = "run `holdfast scan --last` for their names, and write them again or delete them"
        problems.update("lost_data", text, advice, exists=found.lost_files > 0, is_urgent=True)
        problems.update(
            "unexplained_orphans",
            f"{found.unexplained_chunks} chunks that no file refers to cannot come from "
            "interrupted writes, so the metadata may have lost files; no orphan is deleted",
            "check the files, then restore a newer backup or run `holdfast scan --delete-orphans`",
            exists=self._scans.last is not None and found.unexplained_chunks > 0,
            is_urgent=True,
        )
        text = f"{found.lost_held_chunks} chunks of deleted files that backups refer to are lost"
        advice = "take a new backup, and release the old ones"
        problems.update("backup_damaged", text, advice, exists=found.lost_held_chunks > 0)
        text = f"{found.lost_audit_segments} segments of the audit archive are lost"
        advice = "run `holdfast scan --last` for their records"
        problems.update("audit_damaged", text, advice, exists=found.lost_audit_segments > 0)
        short = found.degraded_chunks + found.unavailable_chunks
        text = f"{short} of {found.chunks} chunks lack copies or shards"
        if found.unavailable_chunks:
            text += f", and {found.unavailable_chunks} of them cannot be read now"
        advice = "restart the data nodes that are down, wait for rebuilds, or add nodes"
        problems.update("degraded_data", text, advice, exists=short > 0)
