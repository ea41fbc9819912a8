"""Deletes the chunks of unreferenced slices on the data nodes.

Only the leader does this: no ticket that a client gets for a volume's data permits deletes.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass

from holdfast_kvstore.cluster_map import ClusterMap
from holdfast_kvstore.native_map import install_map, install_node_ca
from holdfast_kvstore.objects.slices import chunk_key
from holdfast_kvstore.spaces import SpaceSpec
from holdfast_native import Client, KeyStatus, OperationKind

_DEADLINE_MS = 10_000
_GONE = bytes([KeyStatus.HIT, KeyStatus.MISS])


@dataclass(frozen=True, slots=True)
class Garbage:
    """Slices of one space, and the tickets with which to delete them."""

    spec: SpaceSpec
    tenant_ticket: bytes
    space_ticket: bytes
    slices: list[tuple[bytes, int]]
    """The id of each slice, and its number of chunks."""


def delete_chunks(cluster_map: ClusterMap, garbage: Garbage, node_ca: bytes) -> Sequence[bytes]:
    """Returns the slices whose deletes were all acknowledged. Blocks; raises NativeError."""
    spec = garbage.spec
    keys = [chunk_key(slice_id, i) for slice_id, chunks in garbage.slices for i in range(chunks)]
    client = Client(cluster=cluster_map.cluster_id, client=os.urandom(16), lanes=1, transport="tcp")
    try:
        client.set_tenant_ticket(garbage.tenant_ticket)
        install_node_ca(client, node_ca)
        install_map(client, cluster_map)
        client.bind_space(
            tenant=spec.tenant_number,
            space=spec.number,
            block_bytes=spec.block_bytes,
            copies=spec.redundancy.owners,
            ticket=garbage.space_ticket,
            data=spec.redundancy.data,
            parity=spec.redundancy.parity,
            write_quorum=spec.write_quorum,
        )
        statuses = client.run(OperationKind.DELETE, spec.number, keys, None, 0, _DEADLINE_MS)[0]
    finally:
        client.close(0)
    done, first = [], 0
    for slice_id, chunks in garbage.slices:
        if not statuses[first : first + chunks].strip(_GONE):
            done.append(slice_id)
        first += chunks
    return done
