"""A third-party client: hand-written frames from docs/reference/formats.md, and a queue pair."""

from __future__ import annotations

import contextlib
import os
import select
import socket
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import numpy.typing as npt

import holdfast
import holdfast_native
from holdfast._meta.credentials import TenantCredential
from holdfast._meta.metadata_methods import AUTHENTICATE, OPEN_SPACE
from holdfast._meta.tls import pems_of
from holdfast._rdma import find_verbs
from holdfast._rdma.device import Device
from holdfast._rdma.queue_pair import SIGNAL_EVERY, Endpoint, QueuePair
from holdfast_kvstore.metadata.client import MetadataClient
from holdfast_proto import meta_pb2 as pb
from ops.soft_roce.cluster import ClusterAccess
from ops.soft_roce.waiting import wait_for

HELLO, BIND, PUT_OFFERED, DELETE, OFFER, PING = 0x01, 0x02, 0x07, 0x08, 0x0D, 0x0F
GET_OFFERED, CONNECT = 0x10, 0x12
GET_ANSWER, PUT_DONE, QUEUE_PAIR_ENDED, GOODBYE = 0x84, 0x86, 0x93, 0xFF
BUSY = 7
"""Of a request as a whole."""
FEATURES = 0b1101
"""RDMA, and the two features that every client must offer."""
LIMIT_S = 60.0
DEADLINE_MS = 60_000
_HEADER = struct.Struct("<IBBHIIQQI4x")
"""body_bytes, kind, flags, status, request, deadline_ms, payload_bytes, epoch, check."""
_CHECKED_BYTES = 32
_HELLO = struct.Struct("<4sHHQ16sQ16sB3x140s")
_ENDPOINT = struct.Struct("<II16sHBBIIBBB9x")
_KEY = struct.Struct("<16sI")
_ENTRY = struct.Struct("<16sIII")
_PIECE = struct.Struct("<IIQ")

Bytes = npt.NDArray[np.uint8]


@dataclass(frozen=True, slots=True)
class Reply:
    """A frame of the node's, whichever way it came."""

    kind: int
    status: int
    body: bytes


@dataclass(frozen=True, slots=True)
class Rights:
    """Tickets for one space, and the ids of its blocks."""

    cluster: bytes
    tenant: bytes
    space: bytes
    number: int
    block_bytes: int
    ids: tuple[bytes, ...]


def rights(access: ClusterAccess, authority: Path, space: str, keys: list[bytes]) -> Rights:
    """What the metadata cluster gives to whoever has the tenant's key."""
    credential = TenantCredential(access.tenant, access.key)
    metadata = MetadataClient([access.address], credential, pems_of(holdfast.Tls(authority)))
    try:
        who = metadata.call(AUTHENTICATE, pb.AuthenticateRequest(), LIMIT_S)
        opened = metadata.change(OPEN_SPACE, pb.OpenSpaceRequest(name=space), LIMIT_S)
    finally:
        metadata.close()
    info = opened.space
    ids = holdfast_native.block_ids(who.cluster_id, who.tenant_number, info.number, keys)
    return Rights(
        cluster=who.cluster_id,
        tenant=who.ticket.bytes,
        space=opened.ticket.bytes,
        number=info.number,
        block_bytes=info.block_bytes,
        ids=tuple(ids[at : at + 16] for at in range(0, len(ids), 16)),
    )


def frame(kind: int, body: bytes = b"", request: int = 1) -> bytes:
    """A frame without payload, with a right check."""
    head = _HEADER.pack(len(body), kind, 0, 0, request, DEADLINE_MS, 0, 0, 0)[:_CHECKED_BYTES]
    return head + struct.pack("<I4x", holdfast_native.crc32c(head + body)) + body


class RawCaller:
    """One connection to one data node with a queue pair beside it, and some registered memory."""

    def __init__(self, address: str, rights: Rights, beside: RawCaller | None) -> None:
        """beside: one whose device it shares, and which outlives it."""
        host, _, port = address.rpartition(":")
        self.rights = rights
        self._stream = socket.create_connection((host, int(port)), LIMIT_S)
        greeting = (b"HFBP", 1, 1, FEATURES, rights.cluster, 0, b"r" * 16, 0, rights.tenant)
        assert self.ask(HELLO, _HELLO.pack(*greeting)).status == 0
        assert self.ask(BIND, rights.space).status == 0
        verbs = find_verbs(required=True)
        local = self._stream.getsockname()[0]
        found = beside.port if beside else holdfast_native.rdma_ports(address=local)[0]
        assert verbs is not None
        self.port: tuple[str, int, int, bytes] = found
        self.device: Device = beside.device if beside else Device(verbs, found[0], 1)
        self._owns_device = beside is None
        self.pair = QueuePair(verbs, self.device, found)
        self.memory: Bytes = np.full(2 * rights.block_bytes, 7, np.uint8)
        """The node is to write into its first half, if anywhere."""
        self.registered = self.device.register(
            self.memory.ctypes.data, self.memory.nbytes // 2, readonly=False
        )

    def connect(self, own: Endpoint | None = None) -> Reply:
        """Opens the queue pair. `own` stands for this side, if it is to be another than it is."""
        answer = self.ask(CONNECT, _ENDPOINT.pack(*(own or self.pair.open(LIMIT_S))))
        if answer.status == 0:
            self.pair.connect(Endpoint(*_ENDPOINT.unpack(answer.body)))
        return answer

    def connect_twice(self, own: Endpoint) -> list[Reply]:
        """Asks for two queue pairs to `own` at once; the answers as they come."""
        self._stream.sendall(b"".join(frame(CONNECT, _ENDPOINT.pack(*own), it) for it in (1, 2)))
        return [self._read(), self._read()]

    def ask(self, kind: int, body: bytes = b"") -> Reply:
        """A request over the stream, and its answer."""
        self._stream.sendall(frame(kind, body))
        return self._read()

    def offer(self, region: int, key: int, nbytes: int) -> None:
        """Says that the memory is registered under `key`, which need not be so."""
        body = struct.pack("<IIQQ", region, key, nbytes, self.memory.ctypes.data)
        assert self.ask(OFFER, body).status == 0

    def get(self, region: int, offset: int = 0) -> bytes:
        """A message that has the first of the blocks that the node has written to a region."""
        keys = b"".join(_KEY.pack(each, 1) for each in self.rights.ids)
        piece = _PIECE.pack(region, self.rights.block_bytes, offset)
        count = len(self.rights.ids)
        head = struct.pack("<IIII", self.rights.number, 0, count, count)
        return frame(GET_OFFERED, head + keys + count * piece)

    def put(self, region: int) -> bytes:
        """A message that has the node read new blocks out of a region, with sums that are wrong."""
        count = len(self.rights.ids)
        entries = b"".join(_ENTRY.pack(os.urandom(16), at, 0, 1) for at in range(count))
        piece = _PIECE.pack(region, self.rights.block_bytes, 0)
        head = struct.pack("<IIII", self.rights.number, 1, count, count)
        return frame(PUT_OFFERED, head + entries + count * piece)

    def send_and_fall_silent(self, messages: list[bytes]) -> None:
        """Once the node's card has them all, this side's takes nothing any more."""
        self.pair._sent = SIGNAL_EVERY + 1 - len(messages)  # The end of the last one is told.
        for message in messages:
            self.pair.send(message)
        wait_for("delivery of the messages", self.device.take, LIMIT_S)
        self.pair.fail()

    def fate(self) -> Reply:
        """What comes of what was sent: an answer by message, or the last word over the stream."""

        def look() -> Reply | None:
            for entry in self.device.take():
                if entry.status == 0 and entry.wr_id < 1 << 32:
                    return _reply(self.pair.received(entry.wr_id, entry.byte_len))
            if select.select([self._stream], [], [], 0)[0]:
                return self._read()
            return None

        found = wait_for("an answer of the node", look, LIMIT_S)
        assert isinstance(found, Reply)
        return found

    def close(self) -> None:
        """Ends both ways at once."""
        self._stream.close()
        self.pair.close()
        self.registered.close()
        if self._owns_device:
            self.device.close()

    def _read(self) -> Reply:
        try:
            head = self._exactly(_HEADER.size)
            return _reply(head + self._exactly(_HEADER.unpack(head)[0]))
        except (EOFError, ConnectionResetError):
            return Reply(GOODBYE, 0, b"")

    def _exactly(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            piece = self._stream.recv(count - len(data))
            if not piece:
                raise EOFError
            data += piece
        return data


def _reply(whole: bytes) -> Reply:
    _, kind, _, status, *_ = _HEADER.unpack(whole[: _HEADER.size])
    return Reply(kind, status, whole[_HEADER.size :])


@contextlib.contextmanager
def raw_caller(
    address: str, rights: Rights, beside: RawCaller | None = None
) -> Iterator[RawCaller]:
    """One that is closed in the end."""
    caller = RawCaller(address, rights, beside)
    try:
        yield caller
    finally:
        caller.close()
