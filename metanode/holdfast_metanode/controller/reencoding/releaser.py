"""Finds the copies of slices that no volume or topic needs any more, by mark and sweep.

Clones and copies share slices, and a slice does not know its users. So a copy in a pool is kept
while any row of a volume or topic of that pool refers to the slice.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Mapping
from itertools import islice

from holdfast_kvstore.cluster.redundancy import Redundancy
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.flash_room import PAUSED, room_bytes
from holdfast_metanode.state import tables
from holdfast_metanode.state.accounting.ledger import account_of
from holdfast_metanode.state.namespace.slice_copies import SliceOwner, copies_of, find_reencoding
from holdfast_metanode.state.namespace.slice_users import owners_of, row_prefixes, slices_after
from holdfast_metanode.state.namespace.slices import find_slice
from holdfast_metanode.state.view import StateView
from holdfast_proto import command_pb2 as records
from holdfast_proto.meta_pb2 import NodeLoad
from holdfast_proto.reencoding_pb2 import ReencodingRecord, ReleaseCopies

_SLICES_PER_ROUND = 1 << 18
"""Bounds the memory of a round. It is large, since a round may read all rows of a tenant."""
_SLICES_PER_PAGE = 500
_CHANGING = "changing"
"""Stands in for the pool name of a volume or topic that is being re-encoded. Its slices keep all
their copies, because clients try the old ones first. The old copies are released
early only if the re-encoding needs their space."""


class Releaser:
    """Releases unneeded copies in rounds, working at most `scan.busy_percent` of the time."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._start = b""
        """Where the next round begins in the table of copied slices."""
        self._working_since_s = 0.0

    async def step(self) -> float | None:
        """Does one round, for some slices of one tenant. Returns the pause until the next."""
        began_s = self._working_since_s = time.monotonic()
        tenant_number, candidates = await self._candidates()
        if not candidates:
            return None
        # The search below may miss a reference that is added meanwhile. That is safe: the slice's
        # `links` count was read before the search, and the command skips a slice whose count has
        # changed.
        users = await asyncio.to_thread(
            self._rows_by_pool, tenant_number, self._member.detector.loads()
        )
        needed: dict[bytes, set[str]] = defaultdict(set)
        searched: set[str] = set()
        for slice_id, (_, copies) in candidates.items():
            used = users.keys() & {*copies, _CHANGING}
            if len(used) > 1:
                searched |= used
            else:
                needed[slice_id] = used
        for pool in searched:
            cursor: bytes | None = None
            while cursor != b"":
                with self._member.machine.view() as view:
                    found, cursor = slices_after(view.reader, users[pool], cursor or b"")
                for slice_id in candidates.keys() & found:
                    needed[slice_id].add(pool)
                await self._pause()
        items = [
            ReleaseCopies.Item(slice=slice_id, links=candidates[slice_id][0], kept=sorted(kept))
            for slice_id, kept in needed.items()
            if _may_release(candidates[slice_id][1], kept)
        ]
        grace_ms = self._member.config.volumes.gc_grace_s * 1000
        for first in range(0, len(items), _SLICES_PER_PAGE):
            command = ReleaseCopies(grace_ms=grace_ms, items=items[first:][:_SLICES_PER_PAGE])
            await self._member.proposer.propose(records.Command(release_copies=command))
        # Rest longer if nothing was released. Copies that clones still need remain candidates, so
        # the same fruitless round would otherwise repeat at once.
        rest_s = 0 if items else 10 * (time.monotonic() - began_s)
        return min(max(0.5, rest_s), self._member.config.scan.interval_s)

    async def _candidates(self) -> tuple[int, dict[bytes, tuple[int, dict[str, bool]]]]:
        """Returns the next tenant and its slices with copies, each as (`links`, `copies_of`)."""
        table, tenant = tables.COPIED_SLICES, b""
        found: dict[bytes, tuple[int, dict[str, bool]]] = {}
        while len(found) < _SLICES_PER_ROUND:
            with self._member.machine.view() as view:
                page = list(islice(view.reader.scan(table, self._start), _SLICES_PER_PAGE))
                for key, _ in page:
                    self._start = name = key[len(table) :]
                    if (tenant := tenant or name[:4]) != name[:4]:
                        return int.from_bytes(tenant), found
                    if (record := find_slice(view.reader, name[4:])) and record.references:
                        found[name[4:]] = record.links, copies_of(record)
            if len(page) < _SLICES_PER_PAGE:
                self._start = b""
                break
            await self._pause()
        return int.from_bytes(tenant), found

    async def _pause(self) -> None:
        worked_s = min(time.monotonic() - self._working_since_s, 1.0)
        await asyncio.sleep(worked_s * (100 / self._member.config.scan.busy_percent - 1))
        self._working_since_s = time.monotonic()

    def _rows_by_pool(
        self, tenant_number: int, loads: Mapping[int, NodeLoad]
    ) -> dict[str, set[bytes]]:
        found: dict[str, set[bytes]] = defaultdict(set)
        with self._member.machine.view() as view:
            for owner in owners_of(view.reader, tenant_number):
                change = find_reencoding(view.reader, tenant_number, owner.id)
                keeps_all = change and change.source and not _lacks_room(view, loads, owner, change)
                found[_CHANGING if keeps_all else owner.redundancy] |= row_prefixes(
                    view.reader, owner
                )
        return found


def _may_release(copies: dict[str, bool], kept: set[str]) -> bool:
    return 0 < len(kept) < len(copies) and all(map(copies.get, kept))


def _lacks_room(
    view: StateView, loads: Mapping[int, NodeLoad], owner: SliceOwner, change: ReencodingRecord
) -> bool:
    """Returns whether the rest of a change does not fit beside the old copies."""
    new = Redundancy.parse(owner.redundancy)
    needed = change.pending_bytes * new.owners // new.data
    limit = view.tenant_of_number(owner.tenant_number).storage_limit_bytes
    is_limited = 0 < limit < account_of(view.reader, owner.tenant_number).stored_bytes + needed
    is_paused = change.problem.startswith(PAUSED)
    return is_limited or is_paused or needed > room_bytes(view.map(), loads, new)
