"""Rewrites runs of small segments as one, which also moves inline records to the data nodes."""

from __future__ import annotations

import asyncio
import os
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from itertools import islice

import structlog

from holdfast_kvstore.errors import Unavailable
from holdfast_kvstore.objects import extents
from holdfast_kvstore.objects.slices import (
    CHUNK_BYTES,
    SLICE_ID_BYTES,
    chunk_key,
    chunks_for,
    size_class_for,
)
from holdfast_kvstore.streams.batches import holds_records
from holdfast_metanode.cluster.chunks import Chunks, SpaceAccess, space_access
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state import tables
from holdfast_metanode.state.streams import topics
from holdfast_metanode.state.streams.merge_plan import (
    READ_BYTES_PER_PLAN,
    SEGMENTS_PER_PLAN,
    MergePlan,
    is_small,
)
from holdfast_native import NativeError
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2 as pb

_LOG = structlog.get_logger("controller")
_PARTITIONS_PER_STEP = 64


@dataclass(slots=True)
class _Job:
    """The merge of one partition."""

    plan: MergePlan
    spaces: list[SpaceAccess]
    merge: pb.MergeSegments.Merge
    data: list[bytes] = field(default_factory=list)
    """Of each of the merge's runs."""

    def postpone(self, error: Exception) -> None:
        """Leaves the partition as it is, until its next turn."""
        _LOG.info("segments will be merged later", topic=self.plan.topic.name, error=str(error))
        self.merge = pb.MergeSegments.Merge(topic=self.merge.topic, partition=self.merge.partition)
        self.data = []


class Merger:
    """The leader does this, because no key that may write to a topic may rewrite its history."""

    def __init__(self, member: MemberContext, counts: Counter[str]) -> None:
        self._member = member
        self._counts = counts
        self._grace_ms = member.config.volumes.gc_grace_s * 1000

    async def step(self) -> bool:
        """Merges some partitions that are due. Returns whether there was progress."""
        jobs = self._due()
        if not jobs:
            return False
        with self._member.machine.view() as view:
            chunks = Chunks(view.map(), self._member.node_ca())
        await asyncio.to_thread(_read_all, jobs, chunks)
        leases = [
            pb.MergeSegments.Lease(
                topic=job.merge.topic, slice=run.piece.slice, shape=_shape(job, run)
            )
            for job in jobs
            for run in job.merge.runs
        ]
        if leases:
            lease_ends_ms = self._member.clock.monotonic_ms() + self._grace_ms
            self._limit_tickets(jobs)
            result = await self._propose(pb.MergeSegments(leases=leases))

            def may_put(slice_id: bytes) -> bool:
                # A chunk that is put after its slice was collected would stay for ever.
                is_leased = slice_id in result.batch.results[0].slices
                return is_leased and self._member.clock.monotonic_ms() < lease_ends_ms

            await asyncio.to_thread(_write_all, jobs, chunks, may_put)
        await self._propose(pb.MergeSegments(merges=[job.merge for job in jobs]))
        self._counts["topic_merges"] += sum(len(job.merge.runs) for job in jobs)
        return any(job.merge.seen_offset for job in jobs)

    def _limit_tickets(self, jobs: list[_Job]) -> None:
        """Has data nodes refuse puts that arrive after their slices may have been collected.

        That is two grace periods from now at the earliest. A deadline would not do: a put that
        waits in a socket during a partition is delivered when the partition ends.
        """
        until_ms = self._member.clock.unix_ms() + self._grace_ms * 3 // 2
        with self._member.machine.view() as view:
            cluster, tickets = view.cluster(), self._member.tickets
        limited: dict[int, SpaceAccess] = {}
        for job in jobs:
            for size_class in {_shape(job, run).size_class for run in job.merge.runs}:
                space = job.spaces[size_class]
                if space.spec.number not in limited:
                    ticket = tickets.for_space(cluster, space.spec, until_ms=until_ms).bytes
                    limited[space.spec.number] = replace(space, space_ticket=ticket)
                job.spaces[size_class] = limited[space.spec.number]

    def _due(self) -> list[_Job]:
        jobs: list[_Job] = []
        segments = read_bytes = 0
        with self._member.machine.view() as view:
            due = topics.due_entries(view.reader, tables.MERGE_QUEUE, self._member.clock.unix_ms())
            for _, topic_id, partition in islice(due, _PARTITIONS_PER_STEP):
                if (topic := topics.topic_of_id(view.reader, topic_id)) is None:
                    continue
                plan = MergePlan.of(view.reader, topic, partition)
                merge = pb.MergeSegments.Merge(topic=topic_id, partition=partition, more=plan.more)
                same = (job.spaces for job in jobs if job.plan.topic.spaces == topic.spaces)
                spaces = next(same, None) or [
                    space_access(self._member, view, topic.tenant_number, number)
                    for number in topic.spaces
                ]
                jobs.append(_Job(plan, spaces, merge))
                segments, read_bytes = segments + len(plan.segments), read_bytes + plan.read_bytes
                if segments >= SEGMENTS_PER_PLAN or read_bytes >= READ_BYTES_PER_PLAN:
                    break
        return jobs

    async def _propose(self, step: pb.MergeSegments) -> records.Result:
        step.grace_ms = self._grace_ms
        return await self._member.proposer.propose(records.Command(merge_segments=step))


def _shape(job: _Job, run: pb.MergeSegments.Run) -> ns.SliceShape:
    size_class = size_class_for(run.piece.length, len(job.spaces))
    return ns.SliceShape(size_class=size_class, chunks=chunks_for(run.piece.length, size_class))


def _read_all(jobs: list[_Job], chunks: Chunks) -> None:
    """Gives each job its runs and their bytes."""
    with chunks:
        for job in jobs:
            wanted = list(filter(is_small, job.plan.segments))
            try:
                found = _read(job, wanted, chunks)
            except (NativeError, Unavailable) as error:
                job.postpone(error)
                continue
            # A segment that is lost, or that a modified client has filled with something else,
            # would shift the offsets of those behind it.
            skipped = {
                each.start_offset
                for each in wanted
                if not holds_records(found[each.start_offset], each.end_offset - each.start_offset)
            }
            runs, job.merge.merged_offset = job.plan.runs(skipped)
            job.merge.seen_offset = job.plan.seen_offset
            for run in runs:
                job.data.append(b"".join([found[segment.start_offset] for segment in run]))
                piece = ns.SlicePiece(slice=os.urandom(SLICE_ID_BYTES), length=len(job.data[-1]))
                job.merge.runs.add(
                    start_offset=run[0].start_offset, end_offset=run[-1].end_offset, piece=piece
                )


def _read(job: _Job, segments: list[pb.Segment], chunks: Chunks) -> dict[int, bytes]:
    """Returns the bytes of segments by their start offsets, and none for those that are lost."""
    found = {segment.start_offset: segment.inline for segment in segments}
    places: dict[int, list[tuple[int, extents.Extent, list[bytes]]]] = defaultdict(list)
    for segment in segments:
        for extent in extents.unpack(segment.extent):
            first = extent.slice_offset // CHUNK_BYTES[extent.size_class]
            end = chunks_for(extent.slice_offset + extent.length, extent.size_class)
            keys = [chunk_key(extent.slice_id, index) for index in range(first, end)]
            places[extent.size_class].append((segment.start_offset, extent, keys))
    for size_class, wanted in places.items():
        read = chunks.get(job.spaces[size_class], {key for *_, keys in wanted for key in keys})
        for offset, extent, keys in wanted:
            if all(key in read for key in keys):
                start = extent.slice_offset % CHUNK_BYTES[size_class]
                found[offset] = b"".join([read[key] for key in keys])[start : start + extent.length]
    return found


def _write_all(jobs: list[_Job], chunks: Chunks, may_put: Callable[[bytes], bool]) -> None:
    with chunks:
        for job in jobs:
            try:
                for run, data in zip(job.merge.runs, job.data, strict=True):
                    if not may_put(run.piece.slice):
                        raise Unavailable("the topic was deleted, or the lease has ended")
                    shape = _shape(job, run)
                    keys = [chunk_key(run.piece.slice, index) for index in range(shape.chunks)]
                    chunks.put(job.spaces[shape.size_class], keys, data)
            except (NativeError, Unavailable) as error:
                job.postpone(error)
