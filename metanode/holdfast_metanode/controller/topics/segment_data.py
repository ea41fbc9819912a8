"""Reads the bytes of segments, and writes new slices for them.

The leader does this, because no key that may write to a topic may rewrite its history.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from holdfast_kvstore.errors import Unavailable
from holdfast_kvstore.objects import extents
from holdfast_kvstore.objects.slices import (
    CHUNK_BYTES,
    SLICE_ID_BYTES,
    chunk_key,
    chunks_for,
    size_class_for,
)
from holdfast_kvstore.streams.batches import place
from holdfast_metanode.cluster.chunks import (
    Chunks,
    SpaceAccess,
    run_with_chunks,
    slice_spaces,
    space_access,
)
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state.namespace.catalog import chunk_spaces
from holdfast_metanode.state.view import StateView
from holdfast_native import NativeError
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2 as pb

Sources = Mapping[bytes, tuple[SpaceAccess, ...]]
"""By the id of a slice: the spaces from which to read it."""


@dataclass(slots=True)
class Upload:
    """The new slices of one topic."""

    topic_id: int
    spaces: list[SpaceAccess]
    redundancy: str
    data: dict[bytes, bytes] = field(default_factory=dict)
    error: Exception | None = None
    """The error that kept some slices from being written."""

    def add(self, data: bytes) -> ns.SlicePiece:
        piece = ns.SlicePiece(slice=os.urandom(SLICE_ID_BYTES), length=len(data))
        self.data[piece.slice] = data
        return piece

    def shape(self, slice_id: bytes) -> ns.SliceShape:
        length = len(self.data[slice_id])
        size_class = size_class_for(length, len(self.spaces), self.redundancy)
        return ns.SliceShape(size_class=size_class, chunks=chunks_for(length, size_class))


def spaces_of(member: MemberContext, view: StateView, topic: pb.TopicRecord) -> list[SpaceAccess]:
    """Issues the tickets for the spaces of a topic's new slices, by size class."""
    numbers = chunk_spaces(view.reader, topic)
    return [space_access(member, view, topic.tenant_number, number) for number in numbers]


def sources_of(member: MemberContext, view: StateView, segments: Iterable[pb.Segment]) -> Sources:
    """Issues the tickets for the spaces that hold the slices of segments."""
    slice_ids = {it for segment in segments for it in extents.slice_ids(segment.extent)}
    return {it: spaces for spaces, ids in slice_spaces(member, view, slice_ids) for it in ids}


def read_segments(
    chunks: Chunks, sources: Sources, segments: Sequence[pb.Segment]
) -> dict[int, bytearray]:
    """Returns the record batches of each segment, as consumers get them, by its start offset.

    It omits a segment that is lost, or in which a faulty client has stored something other than
    record batches. Blocks, and raises NativeError or Unavailable.
    """
    found = {segment.start_offset: bytearray(segment.inline) for segment in segments}
    places: dict[tuple[SpaceAccess, ...], list[tuple[int, extents.FileExtent, list[bytes]]]]
    places = defaultdict(list)
    for segment in segments:
        for extent in extents.unpack(segment.extent):
            spaces = sources.get(extent.slice_id, ())
            places[spaces].append((segment.start_offset, extent, extent.chunk_keys()))
    for spaces, wanted in places.items():
        read = chunks.get_any(spaces, {key for *_, keys in wanted for key in keys})
        for offset, extent, keys in wanted:
            if all(key in read for key in keys):
                start = extent.slice_offset % CHUNK_BYTES[extent.size_class]
                whole = memoryview(b"".join([read[key] for key in keys]))
                found[offset] += whole[start : start + extent.length]
    return {
        segment.start_offset: data
        for segment in segments
        if (data := found[segment.start_offset]) and place(data, segment)
    }


async def write_slices(member: MemberContext, uploads: Sequence[Upload]) -> None:
    """Leases the slices and writes them. They must be committed within the grace period."""
    leases = [
        pb.MergeSegments.Lease(
            topic=upload.topic_id,
            slice=slice_id,
            shape=upload.shape(slice_id),
            redundancy=upload.redundancy,
        )
        for upload in uploads
        for slice_id in upload.data
    ]
    if not leases:
        return
    grace_ms = member.config.volumes.gc_grace_s * 1000
    lease_ends_ms = member.clock.monotonic_ms() + grace_ms
    _limit_tickets(member, uploads, grace_ms)
    command = pb.MergeSegments(leases=leases, grace_ms=grace_ms)
    result = await member.proposer.propose(records.Command(merge_segments=command))
    leased = set(result.batch.results[0].slices)

    def may_put(slice_id: bytes) -> bool:
        # A chunk that is put after its slice was collected would stay for ever.
        return slice_id in leased and member.clock.monotonic_ms() < lease_ends_ms

    await run_with_chunks(member, lambda chunks: _put_all(uploads, chunks, may_put))


def _limit_tickets(member: MemberContext, uploads: Sequence[Upload], grace_ms: int) -> None:
    """Limits the tickets, so that data nodes refuse puts of slices that may have been collected.

    Collection starts two grace periods from now at the earliest. A deadline on the call would not
    suffice: a put that is stuck in a socket during a network partition is delivered afterwards.
    """
    until_ms = member.clock.unix_ms() + grace_ms * 3 // 2
    with member.machine.view() as view:
        cluster = view.cluster()
    limited: dict[int, SpaceAccess] = {}
    for upload in uploads:
        for size_class in {upload.shape(slice_id).size_class for slice_id in upload.data}:
            space = upload.spaces[size_class]
            if space.spec.number not in limited:
                ticket = member.tickets.for_space(cluster, space.spec, until_ms=until_ms).bytes
                limited[space.spec.number] = replace(space, space_ticket=ticket)
            upload.spaces[size_class] = limited[space.spec.number]


def _put_all(uploads: Sequence[Upload], chunks: Chunks, may_put: Callable[[bytes], bool]) -> None:
    with chunks:
        for upload in uploads:
            try:
                for slice_id, data in upload.data.items():
                    if not may_put(slice_id):
                        raise Unavailable("the topic has changed, or the lease has ended")
                    shape = upload.shape(slice_id)
                    keys = [chunk_key(slice_id, index) for index in range(shape.chunks)]
                    chunks.put(upload.spaces[shape.size_class], keys, data)
            except (NativeError, Unavailable) as error:
                upload.error = error
