"""Appends record batches: writes one slice for each topic, and commits them in one command."""

from __future__ import annotations

import struct
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from holdfast._meta import metadata_methods as methods
from holdfast._streams.inspecting import Inspector
from holdfast._streams.values import Appended, AppendedWithTime, PipelinedBatch, error_of
from holdfast._volumes.data.memory import Memory
from holdfast._volumes.data.transfer import Transfer
from holdfast._volumes.namespace import Namespace
from holdfast._volumes.slice_leases import RENEW_AT, SliceLease, now_s
from holdfast._volumes.spares import Shape
from holdfast.errors import HoldfastError, InvalidArgument, NotFound
from holdfast_kvstore.checks import check_integer
from holdfast_kvstore.objects import slices
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.waiting import off_loop
from holdfast_kvstore.streams import limits
from holdfast_kvstore.streams.batches import (
    CONTENTS,
    PRODUCER,
    SUMMARY,
    Contents,
    Data,
    Summary,
    is_compressed,
)
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2 as pb

Item = tuple[str, int, Data]
_Kind = ns.WriteOperation
_TOPIC_CACHED_S = 5.0
_CHUNKS_WANTED_MAX = 64
_ON_LOOP_BYTES_MAX = 16 << 10
"""Above this many compressed bytes, validation moves from the event loop to a thread."""


class _Batch(NamedTuple):
    """A record batch that has passed validation. `item` is its index in the caller's list."""

    item: int
    data: Data
    summary: Summary
    contents: Contents


@dataclass(slots=True)
class _Part:
    """Batches of one topic that share a slice. Topics never share a slice, because a client that
    may read one batch can read the whole slice."""

    operation: ns.WriteOperation
    indices: list[int] = field(default_factory=list)
    batches: list[_Batch] = field(default_factory=list)
    nbytes: int = 0
    shape: Shape | None = None
    spaces: Sequence[int] = ()
    secret: bytes = b""
    error: HoldfastError | None = None


class StagedBatches:
    """Record batches that are stored but have no offsets yet. Commit them, or close them."""

    def __init__(self, count: int) -> None:
        self._count = count
        self._failed: dict[int, HoldfastError] = {}
        self._parts: list[_Part] = []
        self._lease: SliceLease | None = None
        self._began_s = now_s()
        self._is_committed = False

    def close(self) -> None:
        """Releases the slice lease, so that uncommitted batches are garbage-collected."""
        if self._lease is not None:
            self._lease.release()


class Appender:
    """Stages record batches on the data nodes and commits them to topics. Thread-safe."""

    def __init__(self, namespace: Namespace) -> None:
        self._namespace = namespace
        self._topics: dict[str, tuple[pb.TopicRecord, float]] = {}

    def forget(self, name: str) -> None:
        """Drops the cached description of a topic that may have been deleted."""
        self._topics.pop(name, None)

    def stage(self, items: Sequence[Item]) -> StagedBatches:
        staged, pipelined = StagedBatches(len(items)), set(_pipelined(items))
        check = partial(_checked, items, staged._failed)
        compressed = sum(len(it) for *_, it in items if is_compressed(it))
        by_topic = off_loop(check) if compressed > _ON_LOOP_BYTES_MAX else check()
        for name, batches in by_topic.items():
            staged._parts += _parts(name, batches)
        large = []
        for part in staged._parts:
            operation, batches = part.operation, part.batches
            operation.batches = b"".join([SUMMARY.pack(*it.summary) for it in batches])
            operation.batch_contents = b"".join([CONTENTS.pack(*it.contents) for it in batches])
            operation.pipelined_batches.extend(
                index
                for index, it in enumerate(batches)
                if it.summary.sequence > 0 and it.item in pipelined
            )
            if part.nbytes > limits.INLINE_BYTES_MAX:
                large.append(part)
            else:
                operation.inline = b"".join([it.data for it in batches])
        if large:
            lease = staged._lease = self._namespace.slice_leases.hold((), now_s())
            try:
                self._allocate(large, lease)
                self._put([part for part in large if part.error is None], lease)
            except BaseException:
                staged.close()
                raise
        for part in staged._parts:  # Drop all references to the caller's buffers.
            part.batches = []
        return staged

    def commit(self, staged: StagedBatches) -> list[Appended | HoldfastError]:
        """Commits staged batches, and returns the offset or the error of each."""
        if staged._is_committed:
            raise InvalidArgument("these batches were already committed: stage them again")
        staged._is_committed = True
        ready = [part for part in staged._parts if part.error is None]
        refilled = [part for part in ready if part.shape is not None]
        asked_s, spares = now_s(), self._namespace.spares
        if (is_small := bool(refilled)) and not spares.is_run(staged._began_s, asked_s):
            refilled = []
        operations = [part.operation for part in ready] + list(map(_allocation, refilled))
        try:
            outcomes = self._namespace.write_all(operations)
        finally:
            staged.close()
        if is_small:
            spares.note_end(now_s())
        for part, outcome in zip(refilled, outcomes[len(ready) :], strict=True):
            if part.shape is not None and not isinstance(outcome, HoldfastError):
                spares.add([part.shape], outcome, asked_s)
        results: dict[int, Appended | HoldfastError] = dict(staged._failed)
        for part, outcome in zip(ready, outcomes, strict=False):
            if isinstance(outcome, HoldfastError):
                part.error = outcome
                continue
            for index, each in zip(part.indices, outcome.appended, strict=True):
                kind = AppendedWithTime if each.is_log_append_time else Appended
                results[index] = (
                    error_of(each.error)
                    if each.HasField("error")
                    else kind(each.offset, each.start_offset, outcome.position, each.is_duplicate)
                )
        for part in staged._parts:
            if part.error is not None:
                self.forget(part.operation.path)
                results.update(dict.fromkeys(part.indices, part.error))
        return [results[index] for index in range(staged._count)]

    def _allocate(self, parts: list[_Part], lease: SliceLease) -> None:
        """Allocates a slice for each part, and sets either the part's `secret` or its `error`."""
        oldest_s = now_s() - self._namespace.slice_leases.grace_s * RENEW_AT
        for part in parts:
            try:
                topic = self._topic(part.operation.path)
            except HoldfastError as error:
                part.error = error
                continue
            part.operation.topic, part.spaces = topic.id, topic.spaces
            part.shape = _shape(topic, self._namespace.classes_to_write(topic), part)
            if spare := self._namespace.spares.take(part.shape, oldest_s):
                part.secret, part.spaces = spare.secret, spare.spaces or part.spaces
                lease.renewed_at_s = min(lease.renewed_at_s, spare.allocated_at_s)
        missing = [part for part in parts if part.error is None and not part.secret]
        outcomes = self._namespace.write_all(list(map(_allocation, missing)))
        for part, outcome in zip(missing, outcomes, strict=True):
            if isinstance(outcome, HoldfastError):
                part.error = outcome
            else:
                part.secret, part.spaces = outcome.slices[0], outcome.spaces or part.spaces
        lease.slices = [slices.slice_id_of(part.secret) for part in parts if part.secret]

    def _put(self, parts: list[_Part], lease: SliceLease) -> None:
        with ExitStack() as stack:
            transfers = []
            for part in parts:
                assert part.shape is not None, "a part without an error has a slice"
                size_class = part.shape.size_class
                padding = bytes(-part.nbytes % slices.CHUNK_BYTES[size_class])
                data = b"".join([*(it.data for it in part.batches), padding])
                count = slices.chunks_for(part.nbytes, size_class)
                keys = [slices.write_key(part.secret, index) for index in range(count)]
                part.operation.pieces.add(slice=slices.slice_id_of(part.secret), length=part.nbytes)
                transfer = Transfer(self._namespace, part.spaces, lease, is_put=True)
                transfers.append(stack.enter_context(transfer))
                try:
                    transfer.add(size_class, keys, Memory(data).region, 0)
                except HoldfastError as error:
                    part.error = error
            for part, transfer in zip(parts, transfers, strict=True):
                try:
                    transfer.finish()
                except HoldfastError as error:
                    part.error = error
        # Remove failed slices from the lease explicitly: an error's traceback keeps the lease alive
        # in a reference cycle, which an idle process never collects.
        lease.slices = [slices.slice_id_of(part.secret) for part in parts if part.error is None]

    def _topic(self, name: str) -> pb.TopicRecord:
        topic, read_at_s = self._topics.get(name, (None, 0.0))
        if topic is None or now_s() - read_at_s > _TOPIC_CACHED_S:
            if len(self._topics) > limits.TOPICS_MAX:
                self._topics.clear()
            topic = self._namespace.call(methods.DESCRIBE_TOPIC, pb.TopicRequest(topic=name))
            self._topics[name] = topic, now_s()
        return topic


def check_partition(name: str, partition: int) -> None:
    """Raises InvalidArgument or NotFound unless a topic of this name could have the partition."""
    limits.check_topic_name(name)
    check_integer("partition", partition, -(2**63), 2**63 - 1)
    if not 0 <= partition < limits.PARTITIONS_MAX:
        raise NotFound(f"topic {name!r} has no partition {partition!r}", reason=Reason.NO_PARTITION)


def _pipelined(items: Sequence[Item]) -> Iterator[int]:
    """Yields the indexes of the items that follow an unacknowledged batch of the same producer."""
    seen = set()
    for index, item in enumerate(items):
        with suppress(TypeError, BufferError, struct.error):  # `_checked` refuses such items.
            place = item[0], item[1], PRODUCER.unpack_from(item[2])[0]
            if isinstance(item, PipelinedBatch) or place in seen:
                yield index
            seen.add(place)


def _checked(items: Sequence[Item], failed: dict[int, HoldfastError]) -> dict[str, list[_Batch]]:
    """Returns the valid items by topic, and stores the errors of the others in `failed`."""
    by_topic: dict[str, list[_Batch]] = defaultdict(list)
    inspector = Inspector()
    for index, (name, partition, data) in enumerate(items):
        try:
            _check_item(name, partition, data)
            batch = _Batch(index, *inspector.inspect(partition, data))
        except HoldfastError as error:
            failed[index] = error
        else:
            by_topic[name].append(batch)
    return by_topic


def _check_item(name: str, partition: int, data: Data) -> None:
    check_partition(name, partition)
    if not isinstance(data, Data):
        raise InvalidArgument(
            f"a record batch must be bytes, not {type(data).__name__}", reason=Reason.INVALID_BATCH
        )
    if len(data) > limits.BATCH_BYTES_MAX:
        raise InvalidArgument(
            f"a record batch has {len(data)} bytes, and no topic takes more than "
            f"{limits.BATCH_BYTES_MAX}",
            reason=Reason.BATCH_TOO_LARGE,
        )


def _parts(name: str, batches: list[_Batch]) -> Iterator[_Part]:
    """Groups batches into parts, sorted so that each partition's batches form one topic segment."""
    part = None
    for batch in sorted(batches, key=lambda each: each.summary.partition):
        if part is None or (
            part.nbytes + batch.summary.nbytes > 2 * limits.BATCH_BYTES_MAX
            or len(part.indices) == limits.BATCHES_PER_OPERATION_MAX
        ):
            yield (part := _Part(ns.WriteOperation(kind=_Kind.APPEND_RECORDS, path=name)))
        part.indices.append(batch.item)
        part.batches.append(batch)
        part.nbytes += batch.summary.nbytes


def _shape(topic: pb.TopicRecord, classes: int, part: _Part) -> Shape:
    """Chooses the chunk size and chunk count of a part's slice.

    Readers fetch whole chunks, so a chunk is no larger than the average data of one partition,
    unless that gives too many chunks. The count is rounded up to a power of two, so that a
    preallocated slice is likely to fit.
    """
    shares = min(_CHUNKS_WANTED_MAX, len({it.summary.partition for it in part.batches}))
    size_class = slices.size_class_for(part.nbytes, classes, topic.redundancy, shares)
    return Shape(
        topic.id, size_class, 1 << (slices.chunks_for(part.nbytes, size_class) - 1).bit_length()
    )


def _allocation(part: _Part) -> ns.WriteOperation:
    assert part.shape is not None, "only a large part is allocated"
    topic_id, size_class, chunks = part.shape
    return ns.WriteOperation(
        kind=_Kind.ALLOCATE_RECORDS,
        path=part.operation.path,
        topic=topic_id,
        size=part.nbytes,
        takes_spaces=True,
        shapes=[ns.SliceShape(size_class=size_class, chunks=chunks)],
    )
