"""Looks for the lost slices of a restored state in the other pools of their tenants."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import NamedTuple

from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_kvstore.objects.slices import chunk_key
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.controller.scan.comparison import Differences
from holdfast_metanode.controller.scan.orphans import Open
from holdfast_metanode.state.namespace.slice_copies import copies_of
from holdfast_metanode.state.namespace.slices import find_slice
from holdfast_native import KeyStatus
from holdfast_proto.recovery_pb2 import Relocations

_SLICES_PER_CALL = 64
_ANSWERS = bytes([KeyStatus.HIT, KeyStatus.MISS])


class _Slice(NamedTuple):
    id: bytes
    chunks: int


class Search:
    """Searches other pools for the slices that a comparison found incomplete. `run` blocks."""

    def __init__(
        self, member: MemberContext, found: Differences, open_space: Open, pause: Callable[[], None]
    ) -> None:
        self._member, self._found, self._open, self._pause = member, found, open_space, pause
        self.items: list[Relocations.Item] = []
        """The slices that are whole in another pool."""
        self.is_in_doubt = False
        """Whether some data node failed to report if it has a chunk."""

    def run(self) -> None:
        """Fills in `items`. Raises HoldfastError, NativeError or an error of `pause`."""
        by_space: dict[int, list[bytes]] = defaultdict(list)
        for number, slice_id in self._found.suspects:
            by_space[number].append(slice_id)
        for number, slice_ids in by_space.items():
            others = self._other_spaces(number)
            for first in range(0, len(slice_ids) if others else 0, _SLICES_PER_CALL):
                wanted = self._slices(number, slice_ids[first : first + _SLICES_PER_CALL])
                for other in others:
                    wanted = self._look(number, other, wanted) if wanted else []

    def _other_spaces(self, number: int) -> list[int]:
        """Returns the spaces of the same tenant and size class, the most redundant first."""
        spaces, pools = self._found.spaces, self._found.pools
        terms = spaces[number].tenant_number, spaces[number].block_bytes
        found = [n for n, it in spaces.items() if (it.tenant_number, it.block_bytes) == terms]
        found.remove(number)
        return sorted(found, key=lambda other: -Redundancy.parse(pools[other]).failures)

    def _slices(self, number: int, slice_ids: Sequence[bytes]) -> list[_Slice]:
        pool = self._found.pools[number]
        with self._member.machine.view() as view:
            found = [(slice_id, find_slice(view.reader, slice_id)) for slice_id in slice_ids]
        return [_Slice(name, it.chunks) for name, it in found if it and pool in copies_of(it)]

    def _look(self, lost_in: int, other: int, wanted: list[_Slice]) -> list[_Slice]:
        """Adds the slices that are complete in the space `other` to `items`. Returns the rest."""
        self._pause()
        chunks, space = self._open(self._found, other)
        with chunks:
            keys = [chunk_key(it.id, index) for it in wanted for index in range(it.chunks)]
            statuses = chunks.exists(space, keys)
        self.is_in_doubt |= bool(statuses.translate(None, _ANSWERS))
        pools, missing, first = self._found.pools, [], 0
        for each in wanted:
            if statuses.count(KeyStatus.HIT, first, first + each.chunks) == each.chunks:
                item = Relocations.Item(
                    slice=each.id, lost_in=pools[lost_in], found_in=pools[other]
                )
                self.items.append(item)
            else:
                missing.append(each)
            first += each.chunks
        return missing
