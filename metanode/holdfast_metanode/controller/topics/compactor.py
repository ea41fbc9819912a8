"""Compacts the partitions that are due, in short steps."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import TypeVar

import structlog

from holdfast_kvstore.errors import Expired, Unavailable
from holdfast_kvstore.streams.settings import is_compacted
from holdfast_metanode.cluster.chunks import Chunks, run_with_chunks
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.controller.topics.cleaner import Cleaner
from holdfast_metanode.controller.topics.segment_data import (
    Upload,
    read_segments,
    sources_of,
    spaces_of,
    write_slices,
)
from holdfast_metanode.controller.topics.survey import Survey
from holdfast_metanode.state import tables
from holdfast_metanode.state.streams import topics
from holdfast_metanode.state.streams.merge_plan import (
    READ_BYTES_PER_PLAN,
    SEGMENTS_PER_PLAN,
    read_bytes_of,
    rewrite_delay_ms,
)
from holdfast_metanode.state.view import StateView
from holdfast_native import NativeError
from holdfast_proto import command_pb2 as records
from holdfast_proto import streams_pb2 as pb

_LOG = structlog.get_logger("controller")
_Result = TypeVar("_Result")
_PASSES_MAX, _TENANT_PASSES_MAX = 4, 2
"""The most concurrent passes. They take turns, so that a large partition delays no others."""
_SEARCHED_MAX = 4096
_SEARCH_PAUSE_MS = 500
_PAUSE_MS_MIN = 10
_ATTEMPTS_MAX = 4
"""The most attempts of one step. A step fails if a merge or retention changes its segments."""


class Compactor:
    """Schedules compaction passes. Records are read, cleaned and written off the event loop."""

    def __init__(self, member: MemberContext, counts: Counter[str]) -> None:
        self._member = member
        self._counts = counts
        self._passes: dict[tuple[int, int], tuple[int, AsyncIterator[bool]]] = {}
        """The tenant and steps of each running pass, by topic and partition, in turn order."""
        self._search_at_ms = 0

    async def step(self) -> float | None:
        """Runs one step, and returns an equally long pause, or None if no partition is due."""
        began_ms = self._member.clock.monotonic_ms()
        may_search = not self._passes or began_ms >= self._search_at_ms
        if may_search and len(self._passes) < _PASSES_MAX and not self._begin_pass():
            self._search_at_ms = began_ms + _SEARCH_PAUSE_MS
        if not self._passes:
            return None
        # A pass that raises is dropped. Its partition stays in the queue.
        tenant_number, steps = self._passes.pop(place := next(iter(self._passes)))
        if await anext(steps, False):
            self._passes[place] = tenant_number, steps
        return max(_PAUSE_MS_MIN, self._member.clock.monotonic_ms() - began_ms) / 1000

    def _begin_pass(self) -> bool:
        """Starts a pass for the next due partition. Returns False if none may start."""
        busy = Counter(tenant_number for tenant_number, _ in self._passes.values())
        now_ms, passed_over = self._member.clock.unix_ms(), set()
        with self._member.machine.view() as view:
            due = topics.due_entries(view.reader, tables.COMPACTION_QUEUE, now_ms)
            for _, topic_id, number in islice(due, _SEARCHED_MAX):
                if topic_id in passed_over or (topic_id, number) in self._passes:
                    continue
                topic = topics.topic_of_id(view.reader, topic_id)
                if topic is None or busy[topic.tenant_number] >= _TENANT_PASSES_MAX:
                    passed_over.add(topic_id)
                    continue
                partition = topics.partition_of(view.reader, topic, number)
                steps = _Pass(self._member, self._counts, topic, number, partition).steps()
                self._passes[topic_id, number] = topic.tenant_number, steps
                return True
        return False


class _Pass:
    """The compaction of one partition. What it has committed stays if it is cut short."""

    def __init__(
        self,
        member: MemberContext,
        counts: Counter[str],
        topic: pb.TopicRecord,
        number: int,
        partition: pb.PartitionRecord,
    ) -> None:
        self._member = member
        self._counts = counts
        self._topic = topic
        self._number = number
        self._partition = partition
        self._began_ms = member.clock.unix_ms()
        self._grace_ms = member.config.volumes.gc_grace_s * 1000

    async def steps(self) -> AsyncIterator[bool]:
        """Yields True between its steps."""
        end = pb.CompactSegments.End(
            seen_offset=self._partition.end_offset, table_offset=self._partition.table_offset
        )
        delay_ms = rewrite_delay_ms(self._grace_ms)
        try:
            survey, offset = Survey(self._topic, self._partition, self._began_ms), 0
            while is_compacted(self._topic) and (
                page := self._page(offset, end.seen_offset, 2**64)
            ):
                survey.add(page)
                offset = page[-1].end_offset
                yield True
            end.due_ms = survey.next_due_ms(delay_ms)
            if survey.is_due:
                cleaner = Cleaner(self._topic, self._partition, self._began_ms)
                async for _ in self._compact(cleaner, survey.cleanable_offset):
                    yield True
                end.compacted_offset, end.compacted_at_ms = cleaner.indexed_offset, self._began_ms
                end.due_ms = self._member.clock.unix_ms() + (0 if cleaner.is_full else delay_ms)
        except (Expired, NativeError, Unavailable) as error:
            _LOG.info(
                "a partition will be compacted later", topic=self._topic.name, error=str(error)
            )
            self._counts["topic_compactions_postponed"] += 1
            end.due_ms = self._member.clock.unix_ms() + delay_ms
        with suppress(Expired):  # If the topic changed, the partition is queued again anyway.
            await self._propose(pb.CompactSegments(end=end))

    async def _compact(self, cleaner: Cleaner, cleanable_offset: int) -> AsyncIterator[None]:
        while not cleaner.is_full:
            # Skip segments that extend past `cleanable_offset`. A merge may have joined cleanable
            # segments with newer ones since that offset was computed.
            page = self._page(cleaner.indexed_offset, cleanable_offset)
            if not (page := [it for it in page if it.end_offset <= cleanable_offset]):
                break
            await self._with_data(page, cleaner.index)
            yield
        offset = failures = 0
        while page := self._page(offset, cleaner.indexed_offset):
            try:
                await self._rewrite(page, cleaner)
                offset, failures = cleaner.cleaned_offset, 0
            except Expired:
                if (failures := failures + 1) == _ATTEMPTS_MAX:
                    raise
            yield

    async def _rewrite(self, page: list[pb.Segment], cleaner: Cleaner) -> None:
        if not (runs := await self._with_data(page, cleaner.clean)):
            return
        with self._member.machine.view() as view:
            topic = self._current(view)
            upload = Upload(
                topic.id,
                spaces_of(self._member, view, topic),
                topic.redundancy,
            )
        step = pb.CompactSegments()
        for run in runs:
            step.runs.add(
                start_offset=run.segments[0].start_offset,
                end_offset=run.segments[-1].end_offset,
                bytes=sum(segment.bytes for segment in run.segments),
                kept=run.kept,
                piece=upload.add(b"".join(run.data)) if run.kept.bytes else None,
            )
        await write_slices(self._member, [upload])
        if upload.error is not None:
            raise upload.error
        await self._propose(step)
        self._counts["topic_records_compacted"] += sum(run.removed for run in runs)

    def _page(
        self, offset: int, end: int, bytes_max: int = READ_BYTES_PER_PLAN
    ) -> list[pb.Segment]:
        """Returns the next segments that have offsets from `offset` to before `end`."""
        page: list[pb.Segment] = []
        with self._member.machine.view() as view:
            for segment in topics.segments(
                view.reader, self._current(view).id, self._number, offset
            ):
                if (
                    max(offset, segment.start_offset) >= end
                    or len(page) == SEGMENTS_PER_PLAN
                    or bytes_max <= 0
                ):
                    break
                page.append(segment)
                bytes_max -= read_bytes_of(segment)
        return page

    async def _with_data(
        self,
        page: list[pb.Segment],
        work: Callable[[Sequence[pb.Segment], Mapping[int, bytearray]], _Result],
    ) -> _Result:
        with self._member.machine.view() as view:
            self._current(view)
            sources = sources_of(self._member, view, page)

        def run(chunks: Chunks) -> _Result:
            with chunks:
                return work(page, read_segments(chunks, sources, page))

        return await run_with_chunks(self._member, run)

    def _current(self, view: StateView) -> pb.TopicRecord:
        """Returns the topic. Raises Expired if it was deleted, reconfigured or restored since."""
        topic, before = topics.topic_of_id(view.reader, self._topic.id), self._topic
        if topic is None or (topic.settings, topic.offset_floor) != (
            before.settings,
            before.offset_floor,
        ):
            raise Expired("the topic has changed during its compaction")
        return topic

    async def _propose(self, step: pb.CompactSegments) -> None:
        step.topic, step.partition, step.grace_ms = self._topic.id, self._number, self._grace_ms
        step.settings.CopyFrom(self._topic.settings)
        await self._member.proposer.propose(records.Command(compact_segments=step))
