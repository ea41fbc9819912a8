"""A member's calls on the chunks of slices: for garbage collection, merging and the audit archive.

Only the leader deletes chunks: no ticket that a client gets for a pool permits deletes.
"""

from __future__ import annotations

import asyncio
import os
import time
from array import array
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from threading import Lock
from typing import TypeVar

import numpy as np
import numpy.typing as npt

from holdfast_kvstore.cluster.cluster_map import ClusterMap
from holdfast_kvstore.cluster.native_map import install_map, install_node_ca
from holdfast_kvstore.cluster.spaces import SpaceSpec
from holdfast_kvstore.errors import Unavailable
from holdfast_kvstore.objects.slices import SLICE_ID_BYTES
from holdfast_kvstore.runtime.backoff import Backoff
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state.namespace.catalog import spaces_holding
from holdfast_metanode.state.namespace.slices import find_slice
from holdfast_metanode.state.view import StateView
from holdfast_native import Client, KeyStatus, OperationKind, Region, Segments, block_ids

_DEADLINE_MS = 10_000
_DELETE_MS = 2_000
"""The deadline of a delete. It is short, since a call may wait for a node that has gone down."""
_GONE = bytes([KeyStatus.HIT, KeyStatus.MISS])
_ANSWERED = bytes([KeyStatus.HIT, KeyStatus.MISS, KeyStatus.CORRUPT])
_STORED = bytes([KeyStatus.STORED, KeyStatus.PRESENT])
KEYS_PER_CALL = 512
NOT_SERVED = "data nodes did not serve all chunks"
_MAP_POLL_S = 0.05
_PUT_RETRY_S = 5.0
_BACKOFF = Backoff(0.02, 0.5)
_T = TypeVar("_T")


@dataclass(frozen=True, slots=True, eq=False)
class SpaceAccess:
    """A space of a pool, and the tickets with which to use it."""

    spec: SpaceSpec
    tenant_ticket: bytes
    space_ticket: bytes


def space_access(
    member: MemberContext,
    view: StateView,
    tenant_number: int,
    space_number: int,
    until_ms: int | None = None,
) -> SpaceAccess:
    """Issues the tickets for a space, which expire by the Unix time `until_ms`."""
    cluster, tickets = view.cluster(), member.tickets
    space = view.space_of_number(view.tenant_of_number(tenant_number), space_number)
    spec = SpaceSpec.decode(space.spec)
    tenant_ticket = tickets.for_tenant(cluster, tenant_number).bytes
    space_ticket = tickets.for_space(cluster, spec, until_ms=until_ms).bytes
    return SpaceAccess(spec, tenant_ticket, space_ticket)


def slice_spaces(
    member: MemberContext, view: StateView, slice_ids: Iterable[bytes]
) -> list[tuple[tuple[SpaceAccess, ...], list[bytes]]]:
    """Groups the slices that exist by the spaces from which to read them, and issues tickets."""
    groups: dict[tuple[int, tuple[int, ...]], list[bytes]] = defaultdict(list)
    for slice_id in slice_ids:
        if (record := find_slice(view.reader, slice_id)) is not None:
            groups[record.tenant_number, spaces_holding(view.reader, record)].append(slice_id)
    return [
        (tuple(space_access(member, view, tenant_number, number) for number in numbers), ids)
        for (tenant_number, numbers), ids in groups.items()
    ]


def chunk_keys(slice_ids: Sequence[bytes], counts: Sequence[int]) -> npt.NDArray[np.uint8]:
    """Returns the keys of all chunks of the slices, one key per row. `counts` has the number of
    chunks of each slice. An id may also be the key of a retired copy, which starts with the id."""
    joined = b"".join([key[:SLICE_ID_BYTES] for key in slice_ids])
    ids = np.frombuffer(joined, np.uint8).reshape(-1, SLICE_ID_BYTES)
    indices = np.arange(sum(counts)) - np.repeat(np.cumsum(counts) - counts, counts)
    suffixes = indices.astype(">u2").view(np.uint8).reshape(-1, 2)
    return np.hstack([np.repeat(ids, counts, axis=0), suffixes])


class Chunks:
    """A blocking client for chunks, used as a context manager. Its calls may raise NativeError."""

    def __init__(self, cluster_map: ClusterMap, node_ca: bytes) -> None:
        self._map = cluster_map
        self._node_ca = node_ca
        self._clients: dict[int, Client] = {}
        self._bound: set[int] = set()
        self._lock = Lock()
        """Guards `_map` and `_clients`, which `follow` uses from another thread."""

    def follow(self, cluster_map: ClusterMap) -> None:
        """Switches to a newer cluster map, even for a call that another thread is making."""
        with self._lock:
            if cluster_map.epoch > self._map.epoch:
                self._map = cluster_map
                for client in self._clients.values():
                    install_map(client, cluster_map)

    def delete(self, space: SpaceAccess, slices: Sequence[tuple[bytes, int]]) -> list[bytes]:
        """Deletes slices, given as ids and chunk counts, and returns the ids that are now gone.

        The call does not wait for nodes that are down. When they return, they find the other nodes'
        tombstones, and the leader's background scan deletes any chunks that remain.
        """
        spec, keys = space.spec, chunk_keys(*zip(*slices, strict=True))
        ids = block_ids(self._map.cluster_id, spec.tenant_number, spec.number, keys.data)
        statuses = self._client(space).delete_blocks(spec.number, ids, None, _DELETE_MS)[0]
        done, first = [], 0
        for slice_id, chunks in slices:
            if not statuses[first : first + chunks].strip(_GONE):
                done.append(slice_id)
            first += chunks
        return done

    def delete_seen(self, space: SpaceAccess, ids: bytes, stamps: bytes) -> bytes:
        """Deletes scanned blocks unless they were rewritten since, and returns their statuses."""
        return self._client(space).delete_blocks(space.spec.number, ids, stamps, _DEADLINE_MS)[0]

    def exists(self, space: SpaceAccess, keys: Sequence[bytes]) -> bytes:
        return self._run(OperationKind.EXISTS, space, keys)

    def get(self, space: SpaceAccess, keys: Collection[bytes]) -> dict[bytes, memoryview]:
        """Returns the chunks that exist. Raises Unavailable if the state of any is unknown."""
        return self.get_any([space], keys)

    def get_any(
        self, spaces: Sequence[SpaceAccess], keys: Collection[bytes]
    ) -> dict[bytes, memoryview]:
        """Like `get`, but reads each chunk from the first of `spaces` that has it."""
        found, is_definite = self.get_served(spaces, keys)
        if not is_definite:
            raise Unavailable(NOT_SERVED)
        return found

    def get_served(
        self, spaces: Sequence[SpaceAccess], keys: Collection[bytes]
    ) -> tuple[dict[bytes, memoryview], bool]:
        """Returns the chunks found in any space, and whether all other chunks are known to be lost.

        If a read from a space gets an incomplete answer, the remaining reads skip that space,
        because such reads are slow.
        """
        found: dict[bytes, memoryview] = {}
        is_answered = True
        for space in spaces:
            size, missing = space.spec.block_bytes, [key for key in keys if key not in found]
            for first in range(0, len(missing), KEYS_PER_CALL):
                part = missing[first : first + KEYS_PER_CALL]
                buffer = memoryview(bytearray(len(part) * size))
                statuses = self._run(OperationKind.GET, space, part, buffer)
                for index, key in enumerate(part):
                    if statuses[index] == KeyStatus.HIT:
                        found[key] = buffer[index * size : (index + 1) * size]
                if statuses.strip(_ANSWERED):
                    is_answered = False
                    break
        return found, is_answered or len(found) == len(keys)

    def put(self, space: SpaceAccess, keys: Sequence[bytes], data: bytes) -> None:
        """Stores `data`, padded to whole chunks. Raises Unavailable.

        It tries again for a moment, because nodes refuse puts while they are busy or groups move.
        """
        padded = memoryview(data.ljust(len(keys) * space.spec.block_bytes, b"\0"))
        until_s, pauses = time.monotonic() + _PUT_RETRY_S, _BACKOFF.pauses()
        while failed := self._run(OperationKind.PUT, space, keys, padded).translate(None, _STORED):
            if KeyStatus.FULL in failed or time.monotonic() > until_s:
                raise Unavailable("data nodes did not store all chunks")
            time.sleep(next(pauses))

    def _run(
        self, kind: int, space: SpaceAccess, keys: Sequence[bytes], memory: memoryview | None = None
    ) -> bytes:
        size, segments = space.spec.block_bytes, None
        if memory is not None:
            plane = Region(memory), 0, size, 1, size, size
            segments = Segments([plane], array("q", range(len(keys))))
        return self._client(space).run(kind, space.spec.number, keys, segments, 0, _DEADLINE_MS)[0]

    def _client(self, space: SpaceAccess) -> Client:
        spec = space.spec
        client = self._clients.get(spec.tenant_number)
        if client is None:
            client = Client(
                cluster=self._map.cluster_id, client=os.urandom(16), lanes=1, transport="tcp"
            )
            client.set_tenant_ticket(space.tenant_ticket)
            install_node_ca(client, self._node_ca)
            with self._lock:
                self._clients[spec.tenant_number] = client
                install_map(client, self._map)
        if spec.number not in self._bound:
            client.bind_space(
                tenant=spec.tenant_number,
                space=spec.number,
                block_bytes=spec.block_bytes,
                copies=spec.redundancy.owners,
                ticket=space.space_ticket,
                data=spec.redundancy.data,
                parity=spec.redundancy.parity,
                write_quorum=spec.write_quorum,
            )
            self._bound.add(spec.number)
        return client

    def __enter__(self) -> Chunks:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._bound.clear()
        with self._lock:
            clients, self._clients = self._clients, {}
        for client in clients.values():
            client.close(0)


async def run_with_chunks(member: MemberContext, work: Callable[[Chunks], _T]) -> _T:
    """Runs `work` on a thread, and passes each new cluster map to the `Chunks` that it uses.

    Data nodes refuse a call whose map is outdated. Without a newer map, such a call would wait
    until its deadline. Maps change often while groups move.
    """
    with member.machine.view() as view:
        chunks = Chunks(view.map(), member.node_ca())
    running = asyncio.ensure_future(asyncio.to_thread(work, chunks))
    try:
        while not (await asyncio.wait([running], timeout=_MAP_POLL_S))[0]:
            with member.machine.view() as view:
                chunks.follow(view.map())
        return running.result()
    finally:
        running.cancel()
