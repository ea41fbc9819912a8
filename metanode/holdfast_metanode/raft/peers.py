"""The members' network: one connection to each, which carries Raft's messages."""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence

import structlog

from holdfast_kvstore.errors import Unavailable
from holdfast_kvstore.metadata import frames
from holdfast_kvstore.runtime.backoff import Backoff
from holdfast_kvstore.version import VERSION
from holdfast_metanode.raft.channels import Channels
from holdfast_metanode.raft.requests import Item, Unreachable
from holdfast_metanode.raft.transfer import Downloads
from holdfast_native import RaftMessage
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from holdfast_proto.members_pb2 import MemberReport

_LOG = structlog.get_logger("raft")
_EXCHANGE = "/holdfast.v1.Raft/Exchange"
_QUEUED_MAX = 4_096
_BATCH_MESSAGES_MAX = 512
_BATCH_BYTES_MAX = 8 << 20
_UNSENT_BYTES_MAX = 1 << 20
_ADDRESS_CHECK_S = 0.25
_BACKOFF = Backoff(0.05, 0.5)
_STEADY_S = 2.0
"""After a stream has lasted this long, the backoff starts again from its shortest pause."""
_SECOND_PLACE_S = 10.0
"""How long a stream to a member's configured address may last if the member has registered a
different one. The configured address may by now belong to another member, so the stream is then
reopened."""


class PeerAddresses:
    """Addresses by member id. Registered ones override configured ones. Thread-safe."""

    def __init__(self, configured: Mapping[int, str]) -> None:
        self._configured = dict(configured)
        self._registered: dict[int, str] = {}
        self._lock = threading.Lock()

    def learn(self, registered: Iterable[tuple[int, str]]) -> None:
        with self._lock:
            self._registered = dict(registered)

    def configure(self, member_id: int, address: str) -> None:
        """Notes an address that the cluster may not have registered yet."""
        with self._lock:
            self._configured[member_id] = address

    def address_of(self, member_id: int) -> str | None:
        with self._lock:
            return self._registered.get(member_id) or self._configured.get(member_id)

    def addresses_of(self, member_id: int) -> tuple[str, ...]:
        """Returns a member's registered address, and then its configured one if that differs."""
        with self._lock:
            return self._addresses_of(member_id)

    def _addresses_of(self, member_id: int) -> tuple[str, ...]:
        found = (self._registered.get(member_id), self._configured.get(member_id))
        return tuple(dict.fromkeys(address for address in found if address))

    def addresses_of_others(self, member_id: int) -> list[str]:
        """Returns all addresses at which the members other than `member_id` may listen."""
        with self._lock:
            others = sorted((self._registered or self._configured).keys() - {member_id})
            return [address for other in others for address in self._addresses_of(other)]

    def addresses(self) -> list[str]:
        """Returns each member's address in the order of ids: registered, or else configured."""
        with self._lock:
            known = self._registered or self._configured
            return [known[member_id] for member_id in sorted(known)]


class PeerNetwork:
    """The `Network` of a running member. `report` queues an item for the host.

    `greeting` returns the report that the first batch of a stream carries to a member.
    """

    def __init__(
        self,
        member_id: int,
        peer_addresses: PeerAddresses,
        channels: Channels,
        cluster_id: Callable[[], bytes],
        report: Callable[[Item], None],
        stall_s: float = 60.0,
        greeting: Callable[[int], MemberReport | None] = lambda _: None,
    ) -> None:
        self._greeting = greeting
        self._member_id = member_id
        self.peer_addresses = peer_addresses
        self.channels = channels
        self._cluster_id = cluster_id
        self._known_id = b""
        self._report = report
        self._peers: dict[int, _Peer] = {}
        self._closed = threading.Event()
        self._downloads = Downloads(channels, stall_s, self._closed)

    def send(self, messages: Sequence[RaftMessage]) -> None:
        """See `Network.send`; on the event loop."""
        if self._closed.is_set():
            return
        batches: dict[int, list[bytes]] = {}
        for message in messages:
            batches.setdefault(message.to, []).append(message.data)
        for member_id, batch in batches.items():
            peer = self._peers.get(member_id)
            if peer is None:
                peer = self._peers[member_id] = _Peer(self, member_id)
            peer.put(batch)

    def send_rows(self, members: Sequence[int], data: bytes) -> None:
        """See `Network.send_rows`; on the event loop."""
        frame = frames.frame(frames.Kind.RAFT, meta.RaftBatch(rows=data).SerializeToString())
        for member_id in members:
            if (peer := self._peers.get(member_id)) is not None:
                peer.offer(frame)

    def fetch(self, descriptor: records.CheckpointDescriptor, offset: int = 0) -> Iterable[bytes]:
        """See `Network.fetch`; from a job's thread."""
        address = self.peer_addresses.address_of(descriptor.member)
        if address is None:
            raise Unavailable(f"member {descriptor.member} has no known address")
        request = meta.FetchSnapshotRequest(
            cluster_id=self._cluster_id(), index=descriptor.index, offset=offset
        )
        return self._downloads.pieces(address, request)

    async def close(self) -> None:
        """Ends all streams, and cancels a running fetch, whose thread would block the exit."""
        self._closed.set()
        for peer in self._peers.values():
            await peer.close()

    # ------------------------------------------------------------------------ for peers

    def batch_of(self, messages: list[bytes], first_to: int = 0) -> meta.RaftBatch:
        """Wraps messages in a batch. For a stream's first batch, `first_to` is the recipient."""
        self._known_id = self._known_id or self._cluster_id()  # It never changes once it is set.
        return meta.RaftBatch(
            **{"from": self._member_id},
            rows=b"",
            cluster_id=self._known_id,
            messages=messages,
            version=VERSION,
            greeting=self._greeting(first_to) if first_to else None,
        )

    def unreachable(self, member_id: int) -> None:
        if not self._closed.is_set():
            self._report(Unreachable(member_id))


class _Peer:
    def __init__(self, network: PeerNetwork, member_id: int) -> None:
        self._network = network
        self._member_id = member_id
        # A full queue drops its oldest messages. Raft resends what is still needed.
        self._queue: deque[bytes] = deque(maxlen=_QUEUED_MAX)
        self._filled = asyncio.Event()
        self._transport: asyncio.WriteTransport | None = None
        self._has_greeted = False
        self._task = asyncio.get_running_loop().create_task(self._run())

    def put(self, batch: list[bytes]) -> None:
        self._queue.extend(batch)
        self._filled.set()
        self._write()

    def offer(self, frame: bytes) -> None:
        """Sends a frame if the stream has begun, and is not congested."""
        transport = self._transport
        if transport is None or transport.is_closing() or self._queue or not self._has_greeted:
            return
        if transport.get_write_buffer_size() <= _UNSENT_BYTES_MAX:
            transport.write(frame)

    def _write(self) -> None:
        transport = self._transport
        while self._queue and transport is not None and not transport.is_closing():
            if transport.get_write_buffer_size() > _UNSENT_BYTES_MAX:
                return
            transport.write(frames.frame(frames.Kind.RAFT, self._next_batch().SerializeToString()))

    def _next_batch(self) -> meta.RaftBatch:
        first_to, self._has_greeted = 0 if self._has_greeted else self._member_id, True
        return self._network.batch_of(self._take(), first_to)

    async def close(self) -> None:
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)

    async def _run(self) -> None:
        loop = asyncio.get_running_loop()
        failures = 0
        while True:
            await self._filled.wait()
            began = loop.time()
            try:
                await self._connect(failures)
            # Catch everything: a stream that is never reopened would cut the member off for good.
            except Exception as error:
                level = _LOG.info if failures == 0 else _LOG.debug
                level("member unreachable", member=self._member_id, error=repr(error))
            self._queue.clear()
            self._filled.clear()
            self._network.unreachable(self._member_id)
            if loop.time() - began >= _STEADY_S:
                failures = 0
            await asyncio.sleep(_BACKOFF.pause_s(failures))
            failures += 1

    async def _connect(self, failures: int) -> None:
        """Runs one stream, until it breaks (which raises) or the member's address changes."""
        places = self._network.peer_addresses.addresses_of(self._member_id)
        if not places:
            return
        self._has_greeted = False
        # Try each address twice, so that a broken stream first retries the likeliest one.
        address = places[failures // 2 % len(places)]
        limit_s = None if address == places[0] else _SECOND_PLACE_S
        async with asyncio.timeout(limit_s):
            await self._send_frames(places, *await self._network.channels.open(address))

    async def _send_frames(
        self, places: tuple[str, ...], reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Sends until the connection breaks (raises) or the member's address has changed."""
        writer.write(frames.call_frame(_EXCHANGE, b"", frames.IDLE_S_MAX))
        self._transport = writer.transport
        ended = asyncio.ensure_future(_read_refusal(reader))
        try:
            while self._network.peer_addresses.addresses_of(self._member_id) == places:
                self._write()
                await asyncio.wait([ended], timeout=0.01 if self._queue else _ADDRESS_CHECK_S)
                if ended.done():
                    raise ended.result()
        finally:
            self._transport = None
            ended.cancel()
            writer.transport.abort()

    def _take(self) -> list[bytes]:
        taken: list[bytes] = []
        taken_bytes = 0
        while self._queue and len(taken) < _BATCH_MESSAGES_MAX and taken_bytes < _BATCH_BYTES_MAX:
            data = self._queue.popleft()
            taken_bytes += len(data)
            taken.append(data)
        if not self._queue:
            self._filled.clear()
        return taken


async def _read_refusal(reader: asyncio.StreamReader) -> Exception:
    """Waits for the peer to end the connection, and returns the reason as an error."""
    parser = frames.FrameParser(frames.HEADERS_BYTES_MAX)
    try:
        while data := await reader.read(frames.HEADERS_BYTES_MAX):
            parser.feed(data)
            if (taken := parser.take()) is not None:
                return frames.parse_error(taken[1])
    except (OSError, frames.FrameError) as error:
        return error
    return Unavailable("the member has closed the connection")
