"""Compares the slice table with a census of the data nodes, to find missing and orphaned chunks.

Chunks are matched by the *head* of their block id: the first eight bytes, which also choose the
placement group. The table is read before the census, so every chunk that it requires was written
before the census began. Groups are compared in ranges, to bound the memory.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.objects.slices import SLICE_ID_BYTES
from holdfast_metanode.cluster.chunks import chunk_keys
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.controller.scan.pages import Pages
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace.slice_copies import copies_of
from holdfast_native import Census, block_ids
from holdfast_proto import command_pb2 as records
from holdfast_proto.recovery_pb2 import ScanSummary

COUNTED = np.dtype(
    [("head", "<u8"), ("tail", "<u8"), ("space", "<u4"), ("stamp", "V10"), ("parts", "u1")]
)
"""A block as `Census.step` returns it."""
_ORPHANS_MAX = 1 << 20
"""The most orphans that one scan remembers. Further ones are only counted."""
_SUSPECT_SLICES_MAX = 1 << 20
_NODE_DEADLINE_MS = 5_000
_SCANNER = 2**32 - 1
"""The node id in the ticket of a census. No real data node has this id."""

Heads = npt.NDArray[np.uint64]
Counted = npt.NDArray[Any]


class _Chunks(NamedTuple):
    spec: SpaceSpec
    keys: npt.NDArray[np.uint8]
    heads: Heads
    is_required: npt.NDArray[np.bool_]


@dataclass(slots=True)
class Differences:
    """What a comparison found."""

    summary: ScanSummary
    spaces: dict[int, SpaceSpec]
    pools: dict[int, str]
    """The redundancy of the pool of each space."""
    suspects: dict[tuple[int, bytes], int] = field(default_factory=lambda: defaultdict(int))
    """By space and slice, a bit for each chunk that seems to be unreadable."""
    orphans: Counted = field(default_factory=lambda: np.zeros(0, COUNTED))


class Comparison:
    """One blocking comparison, which uses the cluster map and the pools as of its creation."""

    def __init__(self, member: MemberContext, pages: Pages) -> None:
        self._member, self._pages = member, pages
        self._pools: dict[tuple[int, str], list[SpaceSpec]] = {}
        with member.machine.view() as view:
            self._map = view.map()
            for key, value in view.reader.scan(tables.POOLS):
                tenant = view.tenant_of_number(tables.u32_of(key))
                self._pools[tenant.number, key[5:].decode()] = [
                    SpaceSpec.decode(view.space_of_number(tenant, number).spec)
                    for number in records.PoolRecord.FromString(value).spaces
                ]
        spaces = {spec.number: spec for pool in self._pools.values() for spec in pool}
        pools = {spec.number: name for (_, name), pool in self._pools.items() for spec in pool}
        self._found = Differences(ScanSummary(epoch=self._map.epoch), spaces, pools)

    def run(self) -> Differences:
        """Returns the differences. Raises HoldfastError, NativeError or an error of `pause`."""
        first = 0
        while self._pools and first < self._map.group_count:
            groups, known, required = self._expect(range(first, self._map.group_count))
            self._found.summary.chunks += len(required)
            parts = np.zeros(len(required), np.uint8)
            is_whole = np.zeros(len(required), np.bool_)
            for blocks in self._census(groups):
                at, is_required = _find(required, blocks["head"])
                parts[at[is_required]] = blocks["parts"][is_required]
                has_all = blocks["parts"] >= owners_of(self._found.spaces, blocks)
                is_whole[at[is_required & has_all]] = True
                self._note_orphans(blocks[~_find(known, blocks["head"])[1]])
            if not is_whole.all():
                self._note_short(required[~is_whole], parts[~is_whole])
            first = groups.stop
        return self._found

    def _expect(self, groups: range) -> tuple[range, Heads, Heads]:
        """Reads the slice table for as many of `groups` as fit into memory. Returns those groups,
        the heads of all their chunks, and the heads of the chunks that must exist."""
        none = np.zeros(0, np.uint64)
        known, required, count = [none], [none], 0
        for chunks in self._walk():
            is_inside = self._is_inside(chunks.heads, groups)
            known.append(chunks.heads[is_inside])
            required.append(chunks.heads[is_inside & chunks.is_required])
            count += len(known[-1])
            while count > self._member.config.scan.chunks_in_memory and len(groups) > 1:
                groups = groups[: len(groups) // 2]
                known, required = (
                    [heads[self._is_inside(heads, groups)] for heads in each]
                    for each in (known, required)
                )
                count = sum(map(len, known))
        return groups, np.sort(np.concatenate(known)), np.sort(np.concatenate(required))

    def _is_inside(self, heads: Heads, groups: range) -> npt.NDArray[np.bool_]:
        first, end = (
            -(-(group << 64) // self._map.group_count) for group in (groups.start, groups.stop)
        )
        return (heads >= np.uint64(first)) & (heads <= np.uint64(end - 1))

    def _walk(self) -> Iterator[_Chunks]:
        for page in self._pages.of_table(tables.SLICES):
            by_space: dict[int, list[tuple[bytes, int, bool]]] = defaultdict(list)
            for slice_id, value in page:
                record = records.SliceRecord.FromString(value)
                is_kept = bool(record.references or record.held_by)
                for redundancy, is_whole in copies_of(record).items():
                    pool = self._pools.get((record.tenant_number, redundancy), ())
                    if record.size_class < len(pool):
                        each = (slice_id, record.chunks, is_kept and is_whole)
                        by_space[pool[record.size_class].number].append(each)
            for number, slices in by_space.items():
                spec, (ids, counts, is_used) = self._found.spaces[number], zip(*slices, strict=True)
                keys = chunk_keys(ids, counts)
                packed = block_ids(self._map.cluster_id, spec.tenant_number, number, keys.data)
                heads = np.frombuffer(packed, "<u8")[::2]
                yield _Chunks(spec, keys, heads, np.repeat(is_used, counts))

    def _census(self, groups: range) -> Iterator[Counted]:
        member, map_, spaces = self._member, self._map, self._found.spaces
        wanted = np.zeros(map_.group_count, np.bool_)
        wanted[groups.start : groups.stop] = True
        census = Census(
            cluster=map_.cluster_id,
            epoch=map_.epoch,
            node_ca=member.node_ca(),
            nodes=[(node.id, node.tcp_address, node.is_asked) for node in map_.nodes],
            width=map_.width,
            owners=map_.owners.data,
            previous=map_.previous.data,
            groups=np.packbits(wanted, bitorder="little").tobytes(),
            spaces={
                n: (it.tenant_number, 0, 0, 0, it.redundancy.owners, True)
                for n, it in spaces.items()
            },
            data_chunks={
                n: it.redundancy.data for n, it in spaces.items() if it.redundancy.is_erasure_coded
            },
            write_quorums={},
            deadline_ms=_NODE_DEADLINE_MS,
        )
        while True:
            with member.machine.view() as view:
                ticket = member.tickets.for_node(view.cluster(), _SCANNER).bytes
            if (packed := census.step(ticket)) is None:
                break
            yield np.frombuffer(packed, COUNTED)
            self._pages.pause()
        absent = self._found.summary.absent_nodes
        absent[:] = sorted({*absent, *census.absent})

    def _note_orphans(self, blocks: Counted) -> None:
        found = self._found
        found.summary.orphaned_bytes += stored_bytes(found.spaces, blocks)
        if len(blocks) and (room := _ORPHANS_MAX - len(found.orphans)):
            found.orphans = np.concatenate([found.orphans, blocks[:room]])

    def _note_short(self, short: Heads, parts: npt.NDArray[np.uint8]) -> None:
        """Counts the chunks that lack a copy or shard. It rereads the slice table, in order to skip
        files that were deleted during the census."""
        summary, suspects = self._found.summary, self._found.suspects
        # Find the groups that have an absent holder. A chunk that is corrupt on the nodes that
        # answer may still be intact on that one.
        slots = [at for at, node in enumerate(self._map.nodes) if node.id in summary.absent_nodes]
        holders = np.hstack([self._map.owners, self._map.previous])
        awaits_node = np.asarray(np.isin(holders, slots).any(axis=1))
        for chunks in self._walk():
            at, is_short = _find(short, chunks.heads)
            is_short &= chunks.is_required
            is_suspect = is_short & (parts[at] < chunks.spec.redundancy.data)
            summary.degraded_chunks += int((is_short & ~is_suspect).sum())
            heads = chunks.heads[is_suspect].tolist()
            for key, head in zip(map(bytes, chunks.keys[is_suspect]), heads, strict=True):
                name = (chunks.spec.number, key[:SLICE_ID_BYTES])
                has_room = name in suspects or len(suspects) < _SUSPECT_SLICES_MAX
                if has_room and not awaits_node[head * self._map.group_count >> 64]:
                    suspects[name] |= 1 << int.from_bytes(key[SLICE_ID_BYTES:])
                else:
                    summary.unavailable_chunks += 1


def owners_of(spaces: dict[int, SpaceSpec], blocks: Counted) -> npt.NDArray[np.int64]:
    """Returns how many copies or shards each block should have."""
    numbers, at = np.unique(blocks["space"], return_inverse=True)
    return np.array([spaces[it].redundancy.owners for it in numbers.tolist()], np.int64)[at]


def stored_bytes(spaces: dict[int, SpaceSpec], blocks: Counted) -> int:
    """Returns the size of all copies and shards of blocks."""
    total = 0
    for number in np.unique(blocks["space"]).tolist():
        # A listed block exists somewhere, so count one part even if its holders have none.
        spec, parts = spaces[number], blocks["parts"][blocks["space"] == number].clip(1)
        total += int(parts.sum()) * spec.redundancy.chunk_bytes(spec.block_bytes)
    return total


def _find(ordered: Heads, heads: Heads) -> tuple[npt.NDArray[np.intp], npt.NDArray[np.bool_]]:
    """Returns the place of each head in `ordered`, and whether it is really there."""
    if not len(ordered):
        return np.zeros(len(heads), np.intp), np.zeros(len(heads), np.bool_)
    at = np.minimum(np.searchsorted(ordered, heads), len(ordered) - 1)
    return at, ordered[at] == heads
