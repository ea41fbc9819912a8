"""Rewrites runs of small segments as one, which also moves inline records to the data nodes."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from functools import partial
from itertools import islice

import structlog

from holdfast_kvstore.errors import Unavailable
from holdfast_metanode.cluster.chunks import Chunks, run_with_chunks
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.controller.topics.segment_data import (
    Sources,
    Upload,
    read_segments,
    sources_of,
    spaces_of,
    write_slices,
)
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
from holdfast_proto import streams_pb2 as pb

_LOG = structlog.get_logger("controller")
_PARTITIONS_PER_STEP = 64


@dataclass(slots=True)
class _Job:
    plan: MergePlan
    upload: Upload
    merge: pb.MergeSegments.Merge

    @property
    def pool(self) -> tuple[int, str]:
        """The tenant and the redundancy of its new slices."""
        return self.plan.topic.tenant_number, self.plan.topic.redundancy

    def postpone(self, error: Exception) -> None:
        """Leaves the partition as it is, until its next turn."""
        _LOG.info("segments will be merged later", topic=self.plan.topic.name, error=str(error))
        self.merge = pb.MergeSegments.Merge(topic=self.merge.topic, partition=self.merge.partition)


class Merger:
    """Merges the small segments of topics. Each step finds its work in the state."""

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
            small = (it for job in jobs for it in job.plan.segments if is_small(it))
            sources = sources_of(self._member, view, small)
        await run_with_chunks(self._member, partial(_read_all, jobs, sources))
        await write_slices(self._member, [job.upload for job in jobs])
        for job in jobs:
            if job.upload.error is not None:
                job.postpone(job.upload.error)
        step = pb.MergeSegments(merges=[job.merge for job in jobs], grace_ms=self._grace_ms)
        await self._member.proposer.propose(records.Command(merge_segments=step))
        self._counts["topic_merges"] += sum(len(job.merge.runs) for job in jobs)
        return any(job.merge.seen_offset for job in jobs)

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
                pool = topic.tenant_number, topic.redundancy
                same = (it.upload.spaces for it in jobs if it.pool == pool)
                spaces = next(same, None) or spaces_of(self._member, view, topic)
                upload = Upload(topic_id, spaces, topic.redundancy)
                jobs.append(_Job(plan, upload, merge))
                segments, read_bytes = segments + len(plan.segments), read_bytes + plan.read_bytes
                if segments >= SEGMENTS_PER_PLAN or read_bytes >= READ_BYTES_PER_PLAN:
                    break
        return jobs


def _read_all(jobs: list[_Job], sources: Sources, chunks: Chunks) -> None:
    """Reads the small segments of each job, and adds the merged runs to its upload."""
    with chunks:
        for job in jobs:
            wanted = list(filter(is_small, job.plan.segments))
            try:
                found = read_segments(chunks, sources, wanted)
            except (NativeError, Unavailable) as error:
                job.upload.error = error
                continue
            # Skip unreadable segments, since merging them would shift the offsets of later ones.
            skipped = {segment.start_offset for segment in wanted} - found.keys()
            runs, job.merge.merged_offset = job.plan.runs(skipped)
            job.merge.seen_offset = job.plan.seen_offset
            for run in runs:
                piece = job.upload.add(b"".join([found[segment.start_offset] for segment in run]))
                job.merge.runs.add(
                    start_offset=run[0].start_offset, end_offset=run[-1].end_offset, piece=piece
                )
