"""Copies the slices of volumes and topics into the pools of their new redundancy."""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice

from holdfast_kvstore.cluster.cluster_map import ClusterMap
from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.errors import Expired, QuotaExceeded, StorageFull, Unavailable
from holdfast_kvstore.objects.slices import SLICE_ID_BYTES, chunk_key
from holdfast_kvstore.runtime.backoff import Backoff
from holdfast_metanode.cluster.chunks import (
    KEYS_PER_CALL,
    NOT_SERVED,
    Chunks,
    SpaceAccess,
    run_with_chunks,
    slice_spaces,
    space_access,
)
from holdfast_metanode.cluster.context import MemberContext, check_store_room
from holdfast_metanode.cluster.flash_room import (
    FILL_PERCENT,
    PAUSED,
    SHRINKING_FILL_PERCENT,
    UnreportedCopies,
    room_bytes,
)
from holdfast_metanode.state import tables
from holdfast_metanode.state.accounting.owners import stored_chunk_bytes
from holdfast_metanode.state.backups import kept_backups
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.slice_copies import (
    SliceOwner,
    copies_of,
    data_bytes,
    find_reencoding,
    owner_key,
    queued_owners,
)
from holdfast_metanode.state.namespace.slice_users import find_owner, row_prefixes, slices_after
from holdfast_metanode.state.namespace.slices import find_slice
from holdfast_metanode.store.interface import Reader
from holdfast_native import NativeError
from holdfast_proto import command_pb2 as records
from holdfast_proto import reencoding_pb2 as pb
from holdfast_proto.recovery_pb2 import BackupRecord

_SLICES_PER_STEP = 1024
_STEP_BYTES = 16 << 20
"""The bytes that one step copies and holds in memory, unless a single slice is larger."""
_LISTED_PER_COMMAND = 2000
_RECORDS_PER_ROUND = 256
_RETRY = Backoff(1.0, 30.0)
"""The pause before the next pass, after one that failed to copy some slices."""
_BUSY_S = 0.02
_LOST = (
    "some data cannot be read: run `holdfast scan`, and write the lost files again or delete them"
)
_SEE_STATUS = "see `holdfast status` for nodes that are down or full"
_NOT_BEGUN = (
    "some data waits for room within the tenant's storage limit, or until garbage collection has "
    "finished with an earlier copy, which takes a few minutes"
)

_Name = tuple[int, int]
"""The number of a tenant, and the id of its volume or topic."""


@dataclass(slots=True)
class _Pass:
    """One pass through the slices that a volume or topic has queued for copying."""

    serial: int = 0
    after: bytes = b""
    problem: str = ""
    failures: int = 0
    """The number of consecutive failed passes before this one."""
    resumes_at_s: float = 0.0

    def following(self) -> _Pass:
        """Returns the next pass, which waits if this one has met a problem."""
        if not self.problem:
            return _Pass(self.serial)
        resumes_at_s = time.monotonic() + _RETRY.pause_s(self.failures)
        return _Pass(self.serial, failures=self.failures + 1, resumes_at_s=resumes_at_s)


class Reencoder:
    """Copies slices in steps. Progress is replicated, so a new leader repeats at most one step."""

    def __init__(self, member: MemberContext, counts: Counter[str]) -> None:
        self._member = member
        self._counts = counts
        self._passes: dict[_Name, _Pass] = {}
        self._unreported = UnreportedCopies(member)
        self._checked = b""
        """The key at which the search for outdated re-encoding records continues."""

    async def step(self) -> float | None:
        """Runs one step for each tenant. Returns the pause for the rate limit, or None if idle."""
        with self._member.machine.view() as view:
            names = [*queued_owners(view.reader), *self._outdated_records(view.reader)]
        self._passes = {name: self._passes.get(name) or _Pass() for name in names}
        began_s, copied_bytes = time.monotonic(), self._counts["reencoded_bytes"]
        served: set[int] = set()
        is_busy = False
        for name in list(self._passes):
            with self._member.machine.view() as view:
                owner = find_owner(view.reader, name[1])
                record = find_reencoding(view.reader, *name) or pb.ReencodingRecord()
            if self._passes[name].serial != record.serial:
                self._passes[name] = _Pass(record.serial)
            if owner is not None and self._passes[name].resumes_at_s > began_s:
                continue
            if owner is not None and record.source:
                # Re-encode one volume or topic per tenant at a time. Clones share slices, and would
                # otherwise all queue the same ones.
                if name[0] in served:
                    continue
                served.add(name[0])
            await self._advance(name, owner, record)
            is_busy = True
        copied_bytes = self._counts["reencoded_bytes"] - copied_bytes
        due_s = began_s + copied_bytes / (self._member.config.volumes.reencode_mib_per_s << 20)
        return max(_BUSY_S, due_s - time.monotonic()) if is_busy else None

    def _outdated_records(self, reader: Reader) -> Iterator[_Name]:
        table = tables.REENCODINGS
        rows = list(islice(reader.scan(table, self._checked), _RECORDS_PER_ROUND))
        self._checked = rows[-1][0][len(table) :] if len(rows) == _RECORDS_PER_ROUND else b""
        for key, value in rows:
            owner_id, record = int.from_bytes(key[-8:]), pb.ReencodingRecord.FromString(value)
            if find_owner(reader, owner_id) is None or (record.kept and not record.source):
                yield int.from_bytes(key[len(table) : -8]), owner_id

    async def _advance(
        self, name: _Name, owner: SliceOwner | None, record: pb.ReencodingRecord
    ) -> None:
        current = self._passes[name]
        step = pb.ReencodeSlices(tenant_number=name[0], owner=name[1], serial=record.serial)
        step.releases_pools = bool(record.kept)
        try:
            if owner is None:
                await self._propose(step)
            elif record.HasField("cursor"):
                await self._list(step, owner, record.cursor)
            else:
                await self._copy_next(step, owner, record, current)
        except Expired:
            return  # The change was superseded, and the next turn reads the new one.
        except (QuotaExceeded, StorageFull) as error:
            current.problem = error.message
            self._passes[name] = current.following()
            if record.serial and record.problem != error.message:
                await self._propose(step, problem=error.message)

    async def _propose(self, step: pb.ReencodeSlices, **fields: object) -> records.Result:
        command = records.Command(reencode_slices=step)
        command.reencode_slices.MergeFrom(pb.ReencodeSlices(**fields))  # type: ignore[arg-type]
        return await self._member.proposer.propose(command)

    async def _list(self, step: pb.ReencodeSlices, owner: SliceOwner, cursor: bytes) -> None:
        check_store_room(self._member)
        with self._member.machine.view() as view:
            if (latest := find_owner(view.reader, owner.id)) is None:
                return
            found, cursor = slices_after(view.reader, row_prefixes(view.reader, latest), cursor)
        listed = sorted(found)
        while len(listed) > _LISTED_PER_COMMAND:
            await self._propose(step, listed=listed[-_LISTED_PER_COMMAND:])
            del listed[-_LISTED_PER_COMMAND:]
        await self._propose(step, listed=listed, cursor=cursor, problem="")

    async def _copy_next(
        self, step: pb.ReencodeSlices, owner: SliceOwner, record: pb.ReencodingRecord, now: _Pass
    ) -> None:
        """Copies the next queued slices. Those that fail stay queued for the next pass."""
        with self._member.machine.view() as view:
            if self._member.detector.awaited(view.map(), self._member.clock.monotonic_ms()):
                return  # Some nodes have not reported their free flash yet.
            unreported = self._unreported.total(view.map())
            room = self._room_bytes(view.map(), owner, record) - unreported
            wanted, done, stored_bytes = _next_slices(view.reader, owner, now.after, room)
            backups = [it for it in kept_backups(view.reader) if it.held_bytes]
        if stored_bytes > max(0, room) and not (wanted or done):
            if unreported:
                return
            raise StorageFull(_no_room(backups))
        if not wanted and not done:
            if record.problem != now.problem or not record.pending_bytes:
                await self._propose(step, problem=now.problem)
            self._passes[owner.tenant_number, owner.id] = now.following()
            return
        now.after = max([*wanted, *done])
        if wanted:
            results = (await self._propose(step, begun=wanted)).batch.results
            begun = [slice_id for result in results for slice_id in result.slices]
            copied, problem = await self._copy(owner, begun)
            self._unreported.add(stored_bytes)
            if problem or len(begun) < len(wanted):
                now.problem = problem or _NOT_BEGUN
            done += copied
        if done or now.problem != record.problem:
            await self._propose(step, copied=done, problem=now.problem or record.problem)

    def _room_bytes(self, map_: ClusterMap, owner: SliceOwner, record: pb.ReencodingRecord) -> int:
        new, old = (Redundancy.parse(it or owner.redundancy) for it in ("", record.source))
        is_shrinking = new.owners * old.data < old.owners * new.data
        percent = SHRINKING_FILL_PERCENT if is_shrinking else FILL_PERCENT
        return room_bytes(map_, self._member.detector.loads(), new, percent)

    async def _copy(self, owner: SliceOwner, begun: Sequence[bytes]) -> tuple[list[bytes], str]:
        """Returns the slices whose chunks are now all in the owner's pool, and what went wrong."""
        member = self._member
        groups: dict[tuple[tuple[SpaceAccess, ...], int], list[bytes]] = defaultdict(list)
        with member.machine.view() as view:
            pool = catalog.pool_spaces(view.reader, owner.tenant_number, owner.redundancy)
            for sources, slice_ids in slice_spaces(member, view, begun):
                for slice_id in slice_ids:
                    if (record := find_slice(view.reader, slice_id)) is not None and pool:
                        keys = [chunk_key(slice_id, index) for index in range(record.chunks)]
                        groups[sources, pool[record.size_class]] += keys
            targets = {n: space_access(member, view, owner.tenant_number, n) for _, n in groups}
        work = {(sources, targets[number]): keys for (sources, number), keys in groups.items()}
        copied, nbytes, problem = await run_with_chunks(member, partial(_copy_chunks, work=work))
        self._counts["reencoded_bytes"] += nbytes
        return copied, problem


def _no_room(holding: Sequence[BackupRecord]) -> str:
    backups = "; backups hold old copies, so release them (`holdfast backup list`)" * bool(holding)
    return f"{PAUSED}: wait until old copies are deleted, add data nodes, or delete data{backups}"


def _next_slices(
    reader: Reader, owner: SliceOwner, after: bytes, room: int
) -> tuple[list[bytes], list[bytes], int]:
    """Returns the next queued slices to copy, those that need no copy, and a size in bytes.

    The size is the flash that the copies need. If not even the first fits into `room`, it is the
    flash that this one needs.
    """
    prefix = owner_key(tables.REENCODING_QUEUE, owner.tenant_number, owner.id)
    wanted, done, nbytes, stored_bytes = list[bytes](), list[bytes](), 0, 0
    for key, _ in islice(reader.scan(prefix, after + b"\0"), _SLICES_PER_STEP):
        record = find_slice(reader, slice_id := key[len(prefix) :])
        if record is None or not record.references or copies_of(record).get(owner.redundancy):
            done.append(slice_id)
            continue
        needed = record.chunks * stored_chunk_bytes(owner.redundancy, record.size_class)
        if stored_bytes + needed > room:
            return wanted, done, stored_bytes or needed
        wanted.append(slice_id)
        stored_bytes += needed
        if (nbytes := nbytes + data_bytes(record)) >= _STEP_BYTES:
            break
    return wanted, done, stored_bytes


def _copy_chunks(
    chunks: Chunks, work: Mapping[tuple[tuple[SpaceAccess, ...], SpaceAccess], Sequence[bytes]]
) -> tuple[list[bytes], int, str]:
    """Copies chunks. Returns the completed slices, the bytes copied, and any problem as text."""
    failed: set[bytes] = set()
    nbytes, problem = 0, ""
    with chunks:
        for (sources, target), keys in work.items():
            count = min(KEYS_PER_CALL, _STEP_BYTES // target.spec.block_bytes)
            for first in range(0, len(keys), count):
                part = keys[first : first + count]
                try:
                    found, is_definite = chunks.get_served(sources, part)
                    if found:
                        chunks.put(target, list(found), data := b"".join(found.values()))
                        nbytes += len(data)
                except (NativeError, Unavailable) as error:
                    failed.update(key[:SLICE_ID_BYTES] for key in keys[first:])
                    problem = f"{error}: {_SEE_STATUS}"
                    break
                if len(found) < len(part):
                    failed.update(key[:SLICE_ID_BYTES] for key in part if key not in found)
                    problem = _LOST if is_definite else f"{NOT_SERVED}: {_SEE_STATUS}"
    tried = {key[:SLICE_ID_BYTES] for keys in work.values() for key in keys}
    return sorted(tried - failed), nbytes, problem
