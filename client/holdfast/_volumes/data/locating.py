"""Locates chunks that a change of redundancy has moved to other spaces."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence

from holdfast._volumes.namespace import Namespace
from holdfast.errors import HoldfastError
from holdfast_kvstore.objects.slices import SLICE_ID_BYTES
from holdfast_proto import namespace_pb2 as ns


def untried_spaces(
    namespace: Namespace, keys: Sequence[bytes], tried: Collection[int]
) -> dict[int, list[int]]:
    """Groups the positions in `keys` by the next space to try, or under 0 if none is left.

    Raises a retryable error if the metadata cluster did not respond.
    """
    slice_ids = list({key[:SLICE_ID_BYTES] for key in keys})
    query = ns.ReadOperation(kind=ns.ReadOperation.LOCATE, slices=slice_ids)
    (outcome,) = namespace.reads.run([query])
    if isinstance(outcome, HoldfastError):
        if outcome.retryable:
            raise outcome
        return {}  # The caller then reports the failure of its read.
    next_space = {
        slice_id: next((number for number in location.spaces if number not in tried), 0)
        for slice_id, location in zip(slice_ids, outcome.locations, strict=True)
    }
    groups = defaultdict(list)
    for position, key in enumerate(keys):
        groups[next_space[key[:SLICE_ID_BYTES]]].append(position)
    return groups
