"""Merges the file writes of one turn, whoever has sent them, into shared commands."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial

from holdfast_kvstore.errors import HoldfastError
from holdfast_metanode.raft.requests import Proposal
from holdfast_metanode.state import levels
from holdfast_proto import command_pb2 as records

GROUP_BYTES_MAX = 128 << 10
"""A group is applied without a break, so this bounds how long it holds up reads and heartbeats."""


def grouped(writes: Sequence[Proposal]) -> Iterator[Proposal]:
    """Yields proposals that carry all of `writes`, in order."""
    first = nbytes = 0
    for index, write in enumerate(writes):
        if index > first and nbytes + len(write.data) > GROUP_BYTES_MAX:
            yield _merged(writes[first:index])
            first, nbytes = index, 0
        nbytes += len(write.data)
    if writes:
        yield _merged(writes[first:])


def _merged(writes: Sequence[Proposal]) -> Proposal:
    if len(writes) == 1:
        return writes[0]
    command = records.Command(version=levels.RECOVERY)
    command.write_group.parts.extend([write.data for write in writes])
    deadline_ms = max(write.deadline_ms for write in writes)
    return Proposal(command.SerializeToString(), deadline_ms, partial(_tell_each, writes))


def _tell_each(writes: Sequence[Proposal], outcome: bytes | HoldfastError) -> None:
    parts = records.Result.FromString(outcome).group.parts if isinstance(outcome, bytes) else ()
    for write, part in zip(writes, parts or [outcome] * len(writes), strict=True):
        write.done(part)
