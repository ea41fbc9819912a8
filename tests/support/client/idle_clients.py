"""Many clients that connect to a data node and then send nothing."""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager

import holdfast
from holdfast._meta.credentials import TenantCredential
from holdfast._meta.metadata_methods import AUTHENTICATE
from holdfast.local_cluster.waiting import wait_for
from holdfast_kvstore.metadata.client import MetadataClient
from holdfast_kvstore.settings.addresses import split_address
from holdfast_native import crc32c
from holdfast_proto import meta_pb2 as meta
from tests.support.faults.frames import FEATURES

CONNECTIONS_PER_CLIENT = 2
_PATIENCE_S = 120
_HEADER = struct.Struct("<IBBHIIQQ")
_CHECK = struct.Struct("<I4x")
_HELLO = struct.Struct("<4sHHQ16sQ16sB3x140s")
"""These three are as in docs/reference/formats.md."""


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
    ids = who.cluster_id, node, os.urandom(16)
    body = _HELLO.pack(b"HFBP", 1, 1, FEATURES, *ids, 0, who.ticket.bytes)
    header = _HEADER.pack(len(body), 1, 0, 0, 1, 1000 * _PATIENCE_S, 0, 0)
    return header + _CHECK.pack(crc32c(header + body)) + body


def _authenticate(connection: socket.socket, hello: bytes) -> None:
    connection.sendall(hello)
    header = connection.recv(_HEADER.size + _CHECK.size, socket.MSG_WAITALL)
    body_bytes, _, _, status, *_ = _HEADER.unpack_from(header)
    body = connection.recv(body_bytes, socket.MSG_WAITALL)
    if status:
        raise RuntimeError(f"the node has refused an idle client: {body!r}")
