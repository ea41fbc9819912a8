"""The request for a change of redundancy, and its progress, for volumes and topics."""

from __future__ import annotations

from dataclasses import dataclass

from holdfast_kvstore.checks import check_text
from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2 as pb


@dataclass(frozen=True, slots=True)
class Reencoding:
    """The progress of a change of redundancy. Sizes are those of chunks, before redundancy."""

    source: str
    """The previous redundancy. Until the change ends, some data may still be stored with it.

    If this change replaced an unfinished change, it is the weaker of their two sources.
    """
    done_bytes: int
    total_bytes: int
    is_listing: bool
    """Whether the data is still being listed, so that `total_bytes` grows."""
    problem: str
    """Why the last attempt did not convert all data, or empty. The cluster keeps trying."""


def reencoding_of(owner: ns.VolumeRecord | pb.TopicRecord) -> Reencoding | None:
    """Returns the progress in the record of a volume or topic, or None if no change runs."""
    if not owner.HasField("reencoding"):
        return None
    record = owner.reencoding
    total_bytes = record.done_bytes + record.pending_bytes
    return Reencoding(
        record.source, record.done_bytes, total_bytes, record.HasField("cursor"), record.problem
    )


def set_redundancy(
    request: ns.VolumeRequest | pb.TopicRequest, redundancy: str | None, force: bool
) -> None:
    """Adds the redundancy to a request, unless it is None. Raises InvalidArgument."""
    request.force = bool(force)
    if redundancy is not None:
        check_text("redundancy", redundancy)
        request.redundancy = str(Redundancy.parse(redundancy))
