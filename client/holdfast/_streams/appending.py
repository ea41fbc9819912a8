"""Appends record batches: writes one slice for each topic, and commits them in one command."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field

from holdfast._meta import metadata_methods as methods
from holdfast._streams.values import Appended, error_of
from holdfast._volumes.data.memory import Memory
from holdfast._volumes.data.transfer import Transfer
from holdfast._volumes.leases import RENEW_AT, Lease, now_s
from holdfast._volumes.namespace import Namespace
from holdfast._volumes.spares import Shape
from holdfast.errors import HoldfastError, InvalidArgument, NotFound
from holdfast_kvstore.checks import check_integer
from holdfast_kvstore.objects import slices
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.streams import limits
from holdfast_kvstore.streams.batches import SUMMARY, Data, Summary, summarize
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2 as pb

Item = tuple[str, int, Data]
_Kind = ns.WriteOperation
_TOPIC_CACHED_S = 5.0
_CHUNKS_WANTED_MAX = 64


@dataclass(slots=True)
class _Part:
    """Batches of one topic, which share a slice. No slice has bytes of two topics, because whoever
    may read one of its batches can read all of it."""

    operation: ns.WriteOperation
    indices: list[int] = field(default_factory=list)
    summaries: list[Summary] = field(default_factory=list)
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
        self._lease: Lease | None = None
        self._began_s = now_s()
        self._is_committed = False

    def close(self) -> None:
        """Lets garbage collection have the batches, unless they were committed."""
        if self._lease is not None:
            self._lease.release()


class Appender:
    """Thread-safe."""

    def __init__(self, namespace: Namespace) -> None:
        self._namespace = namespace
        self._topics: dict[str, tuple[pb.TopicRecord, float]] = {}

    def forget(self, name: str) -> None:
        """Drops what is known of a topic that may have been deleted."""
        self._topics.pop(name, None)

    def stage(self, items: Sequence[Item]) -> StagedBatches:
        """Validates and stores batches."""
        staged = StagedBatches(len(items))
        by_topic: dict[str, list[tuple[int, Summary]]] = defaultdict(list)
        for index, (name, partition, data) in enumerate(items):
            try:
                by_topic[name].append((index, _summary(name, partition, data)))
            except HoldfastError as error:
                staged._failed[index] = error
        for name, batches in by_topic.items():
            staged._parts += _parts(name, batches)
        large = []
        for part in staged._parts:
            part.operation.batches = b"".join([SUMMARY.pack(*each) for each in part.summaries])
            if part.nbytes > limits.INLINE_BYTES_MAX:
                large.append(part)
            else:
                part.operation.inline = b"".join([items[index][2] for index in part.indices])
        if large:
            lease = staged._lease = self._namespace.leases.hold((), now_s())
            try:
                self._allocate(large, lease)
                self._put([part for part in large if part.error is None], items, lease)
            except BaseException:
                staged.close()
                raise
        return staged

    def commit(self, staged: StagedBatches) -> list[Appended | HoldfastError]:
        """Gives staged batches their offsets."""
        if staged._is_committed:
            raise InvalidArgument("these batches were already committed: stage them again")
        staged._is_committed = True
        ready = [part for part in staged._parts if part.error is None]
        refilled = [part for part in ready if part.shape is not None]
        asked_s, spares = now_s(), self._namespace.spares
        if refilled and not spares.is_run(staged._began_s, asked_s):
            refilled = []
        operations = [part.operation for part in ready] + list(map(_allocation, refilled))
        try:
            outcomes = self._namespace.write_all(operations)
        finally:
            staged.close()
        for part, outcome in zip(refilled, outcomes[len(ready) :], strict=True):
            if part.shape is not None and not isinstance(outcome, HoldfastError):
                spares.add([part.shape], outcome.slices, asked_s)
        results: dict[int, Appended | HoldfastError] = dict(staged._failed)
        for part, outcome in zip(ready, outcomes, strict=False):
            if isinstance(outcome, HoldfastError):
                part.error = outcome
                continue
            for index, each in zip(part.indices, outcome.appended, strict=True):
                results[index] = (
                    error_of(each.error)
                    if each.HasField("error")
                    else Appended(
                        each.offset, each.start_offset, outcome.position, each.is_duplicate
                    )
                )
        for part in staged._parts:
            if part.error is not None:
                self.forget(part.operation.path)
                results.update(dict.fromkeys(part.indices, part.error))
        return [results[index] for index in range(staged._count)]

    def _allocate(self, parts: list[_Part], lease: Lease) -> None:
        """Gives each part a write secret or an error."""
        oldest_s = now_s() - self._namespace.leases.grace_s * RENEW_AT
        for part in parts:
            try:
                topic = self._topic(part.operation.path)
            except HoldfastError as error:
                part.error = error
                continue
            part.operation.topic, part.spaces = topic.id, topic.spaces
            part.shape = _shape(topic, part)
            if spare := self._namespace.spares.take(part.shape, oldest_s):
                part.secret, lease.renewed_at_s = spare[0], min(lease.renewed_at_s, spare[1])
        missing = [part for part in parts if part.error is None and not part.secret]
        outcomes = self._namespace.write_all(list(map(_allocation, missing)))
        for part, outcome in zip(missing, outcomes, strict=True):
            if isinstance(outcome, HoldfastError):
                part.error = outcome
            else:
                part.secret = outcome.slices[0]
        lease.slices = [slices.slice_id_of(part.secret) for part in parts if part.secret]

    def _put(self, parts: list[_Part], items: Sequence[Item], lease: Lease) -> None:
        with ExitStack() as stack:
            transfers = []
            for part in parts:
                assert part.shape is not None, "a part without an error has a slice"
                size_class = part.shape.size_class
                padding = bytes(-part.nbytes % slices.CHUNK_BYTES[size_class])
                data = b"".join([*(items[index][2] for index in part.indices), padding])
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
        # The traceback of an error keeps the lease alive, in a cycle that an idle process never
        # collects. So dropping the lease does not end it.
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


def _summary(name: str, partition: int, data: Data) -> Summary:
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
    return summarize(partition, data)


def _parts(name: str, batches: list[tuple[int, Summary]]) -> Iterator[_Part]:
    """The batches of a partition lie together, so that they become one segment."""
    part = None
    for index, summary in sorted(batches, key=lambda each: each[1].partition):
        if part is None or (
            part.nbytes + summary.nbytes > 2 * limits.BATCH_BYTES_MAX
            or len(part.indices) == limits.BATCHES_PER_OPERATION_MAX
        ):
            yield (part := _Part(ns.WriteOperation(kind=_Kind.APPEND_RECORDS, path=name)))
        part.indices.append(index)
        part.summaries.append(summary)
        part.nbytes += summary.nbytes


def _shape(topic: pb.TopicRecord, part: _Part) -> Shape:
    """Chunks are read whole, so they are no larger than the share of one partition, if that does
    not make too many of them. Their number is rounded up, so that spare slices fit."""
    shares = min(_CHUNKS_WANTED_MAX, len({summary.partition for summary in part.summaries}))
    size_class = slices.size_class_for(part.nbytes, len(topic.spaces))
    while size_class and slices.CHUNK_BYTES[size_class] > part.nbytes // shares:
        size_class -= 1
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
        shapes=[ns.SliceShape(size_class=size_class, chunks=chunks)],
    )
