"""The demands that a cluster's durable spaces make on every data node."""

from __future__ import annotations

from dataclasses import dataclass

from holdfast_metanode.state.hot_records import decoded_spaces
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
    """Caches the demand until a space is created or deleted, as there may be a million spaces."""

    def __init__(self) -> None:
        self._version = (0, 0)
        self._demand = DurableDemand()
        self._spaces = decoded_spaces(
            lambda spec: (spec.redundancy.owners, spec.chunk_bytes) if spec.is_durable else None
        )

    def of(self, view: StateView) -> DurableDemand:
        counters = view.counters()
        if not counters.durable_spaces:
            return DurableDemand()
        version = (counters.space_last, counters.durable_spaces)
        if version != self._version:
            durable = [each for each in set(self._spaces.read(view.reader).values()) if each]
            self._version = version
            self._demand = DurableDemand(
                frozenset(owners for owners, _ in durable),
                max(chunk_bytes for _, chunk_bytes in durable),
            )
        return self._demand
