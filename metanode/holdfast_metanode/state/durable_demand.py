"""The demands that a cluster's durable spaces make on every data node."""

from __future__ import annotations

from dataclasses import dataclass

from holdfast_metanode.state.hot_records import SpaceCounts
from holdfast_metanode.state.view import StateView
from holdfast_proto import meta_pb2 as meta

_PAGE_BYTES = 4096
"""Flash stores each block in whole pages."""
_SPARE_PERCENT = 1
"""A node with less free capacity counts as full, however small the blocks are."""


@dataclass(frozen=True, slots=True)
class DurableDemand:
    """The combined demand of all durable spaces. It is empty if there are none."""

    owner_counts: frozenset[int] = frozenset()
    """The distinct numbers of owners that the spaces' redundancies have."""
    chunk_bytes_max: int = 0
    """The largest block or chunk that one owner stores."""

    @property
    def owners_max(self) -> int:
        """The most owners that any durable space uses. Further owners store nothing durable."""
        return max(self.owner_counts, default=0)

    def usable_bytes(self, load: meta.NodeLoad) -> int:
        """Returns the durable bytes above which a node counts as full."""
        chunk_bytes = -(-self.chunk_bytes_max // _PAGE_BYTES) * _PAGE_BYTES
        capacity = load.durable_capacity_bytes
        return max(0, capacity - max(chunk_bytes, capacity * _SPARE_PERCENT // 100))

    def is_full(self, load: meta.NodeLoad) -> bool:
        """Whether a node has no capacity left for some space. False if it reports no capacity."""
        is_known = bool(self.owner_counts) and load.durable_capacity_bytes > 0
        return is_known and load.durable_used_bytes > self.usable_bytes(load)


class DurableDemandCache:
    """Follows the demand as spaces are created and deleted, as there may be a million spaces."""

    def __init__(self) -> None:
        self._spaces = SpaceCounts(
            lambda spec: (spec.redundancy.owners, spec.chunk_bytes) if spec.is_durable else (0, 0)
        )

    def of(self, view: StateView) -> DurableDemand:
        if not view.counters().durable_spaces:
            return DurableDemand()
        durable = self._spaces.kinds(view)
        return DurableDemand(
            frozenset(owners for owners, _ in durable if owners),
            max(chunk_bytes for _, chunk_bytes in durable),
        )
