"""Gets of small blocks beside 5,000 idle clients, against the same gets without them."""

from __future__ import annotations

import os
import socket
import struct
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager

import numpy as np

import holdfast
from bench.batches import all_hit
from bench.bed import BATCH, keys, load_set
from bench.cpu import resident_kib
from bench.figure import Bound, Figure
from bench.pairs import SAMPLE_S, Pairs, Sample
from bench.raw_peer import SEED
from holdfast._meta.credentials import TenantCredential
from holdfast._meta.metadata_methods import AUTHENTICATE
from holdfast.local_cluster.waiting import wait_for
from holdfast_datanode.host.machine_limits import raise_descriptor_limit
from holdfast_kvstore.metadata.client import MetadataClient
from holdfast_kvstore.settings.addresses import split_address
from holdfast_native import crc32c
from holdfast_proto import meta_pb2 as meta

CLIENTS = 5_000
CONNECTIONS_PER_CLIENT = 2
BLOCK_BYTES = 4 << 10
"""Small, so that a reactor's cost for each turn is not hidden behind copying."""
BLOCKS = 16_384
_PATIENCE_S = 120
_HEADER = struct.Struct("<IBBHIIQQ")
_CHECK = struct.Struct("<I4x")
_HELLO = struct.Struct("<4sHHQ16sQ16sB3x140s")
"""These three are as in docs/reference/formats.md."""


def measure(pairs: int) -> list[Figure]:
    """The idle clients reconnect for each pair, to a node with default settings."""
    raise_descriptor_limit()
    with holdfast.local() as local, local.connect(transport="tcp") as cluster:
        space = cluster.space("bench-idle", block_bytes=BLOCK_BYTES, create=True)
        load_set(space, BLOCK_BYTES, BLOCKS * BLOCK_BYTES, SEED)
        blocks, all_keys = space.allocate(BATCH * BLOCK_BYTES).blocks(), keys(0, BLOCKS)
        picks = all_keys[np.random.default_rng(SEED).integers(0, BLOCKS, (512, BATCH))]

        def sample() -> Sample:
            gets, began_s = 0, time.perf_counter()
            while (seconds := time.perf_counter() - began_s) < SAMPLE_S:
                all_hit(space.get(picks[gets % len(picks)], blocks))
                gets += 1
            return Sample(gets * BATCH * BLOCK_BYTES, seconds)

        sample()
        pid, beside, alone = local.data_nodes[0].pid, [], []
        before_kib, grown_kib = resident_kib(pid), 0
        for _ in range(pairs):
            with idle_clients(local, CLIENTS):
                beside.append(sample())
                grown_kib = grown_kib or resident_kib(pid) - before_kib
            alone.append(sample())
    found = Pairs(tuple(beside), tuple(alone))
    memory = {"each connection": f"{grown_kib / CLIENTS / CONNECTIONS_PER_CLIENT:.1f} KiB"}
    notes = found.rates_beside("GB/s", 1e-9) | memory
    return [Figure("get_beside_5000_idle_clients", "", found.rate_ratios(), Bound(0.9, 1), notes)]


@contextmanager
def idle_clients(local: holdfast.LocalCluster, count: int) -> Iterator[None]:
    """Keeps the authenticated connections of so many clients open at the first data node."""

    def node() -> meta.NodeInfo:
        return local.admin.status().nodes[0]

    credential, wanted = TenantCredential(local.tenant, local.key), count * CONNECTIONS_PER_CLIENT
    with closing(MetadataClient([local.address], credential)) as metadata:
        who = metadata.call(AUTHENTICATE, meta.AuthenticateRequest(), _PATIENCE_S)
    target = node()
    with ExitStack() as connections:
        for _ in range(count):
            hello = _hello(who, target.id)
            for _ in range(CONNECTIONS_PER_CLIENT):
                connection = connections.enter_context(_connect(target.tcp_address))
                _authenticate(connection, hello)
        wait_for("the idle connections", lambda: node().load.connections >= wanted, _PATIENCE_S)
        yield
        if (left := node().load.connections) < wanted:
            raise RuntimeError(f"only {left} of {wanted} idle connections stayed open")
    wait_for("their end", lambda: node().load.connections <= target.load.connections, _PATIENCE_S)


def _connect(address: str) -> socket.socket:
    connection = socket.create_connection(split_address(address))
    # Closing resets it, because ports in TIME_WAIT would run out after a few pairs.
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    return connection


def _hello(who: meta.AuthenticateReply, node: int) -> bytes:
    body = _HELLO.pack(b"HFBP", 1, 1, 0, who.cluster_id, node, os.urandom(16), 0, who.ticket.bytes)
    header = _HEADER.pack(len(body), 1, 0, 0, 1, 1000 * _PATIENCE_S, 0, 0)
    return header + _CHECK.pack(crc32c(header + body)) + body


def _authenticate(connection: socket.socket, hello: bytes) -> None:
    connection.sendall(hello)
    header = connection.recv(_HEADER.size + _CHECK.size, socket.MSG_WAITALL)
    body_bytes, _, _, status, *_ = _HEADER.unpack_from(header)
    body = connection.recv(body_bytes, socket.MSG_WAITALL)
    if status:
        raise RuntimeError(f"the node has refused an idle client: {body!r}")
