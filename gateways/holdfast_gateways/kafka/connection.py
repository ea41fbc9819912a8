"""One client's connection: checks its frames, runs their handlers, and responds in order."""

from __future__ import annotations

import asyncio
import math
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from time import monotonic

import structlog
from kio.schema.errors import ErrorCode

from holdfast.errors import HoldfastError
from holdfast_gateways.kafka import codec
from holdfast_gateways.kafka.apis import APIS, PRODUCE, SASL_AUTHENTICATE, Api, api_versions
from holdfast_gateways.kafka.apis.commits import OFFSET_COMMIT, MergedCommits
from holdfast_gateways.kafka.byte_stream import Stream
from holdfast_gateways.kafka.codec import Buffer, MalformedError, Request, Response
from holdfast_gateways.kafka.errors import FAILURES, KafkaError
from holdfast_gateways.kafka.session import Broker, Call, Session
from holdfast_gateways.runtime.call_slots import Reservation
from holdfast_gateways.runtime.refusals import Refusal
from holdfast_kvstore.runtime.buffers import uncleared
from holdfast_kvstore.runtime.request_metrics import OK

_HEAD = struct.Struct(">ihhi")
"""A frame's size, and the API, version and correlation id with which it starts."""
_LINGER_S = 0.5
_IDLE_S = 600.0
_POLL_S = 0.05
_PIPELINED_MAX = 256
_REQUEST_BYTES_MAX = 100 << 20
"""Beyond this size, Kafka too closes the connection. Only a Produce request may be larger."""
_ITEMS_MAX = 16_384
_MERGED_ITEMS_MAX = 1024
_ITEM_BYTES = 512
"""The memory that one array item of a request takes after parsing."""
_LOG = structlog.get_logger("gateway")


@dataclass(slots=True)
class _Exchange:
    api: Api
    version: int
    correlation_id: int
    size: int
    memory: Reservation
    is_bare: bool = False
    """Whether the request is a raw SASL token with no header. A refusal closes the connection."""
    started_s: float = field(default_factory=monotonic)
    commits: MergedCommits | None = None
    merged: list[tuple[int, int]] = field(default_factory=list)
    """The correlation id and the size of each further request in `commits`."""


class Connection(Stream):
    """A client's connection. As in Kafka, only Produce requests are pipelined.

    Other requests run in turn. Queued commits are merged, so that heartbeats do not wait long.
    """

    def __init__(self, broker: Broker, stall_s: float, peer: str) -> None:
        super().__init__()
        self.deadline_s = monotonic() + stall_s
        """The time by which the next request must arrive. It is not extended until the login."""
        self._write_deadline_s = math.inf
        self._broker = broker
        self._stall_s = stall_s
        self._peer = peer
        self._session = Session(broker, peer.rpartition(":")[0])
        self._responses: list[asyncio.Task[None]] = []
        self._reading: asyncio.Task[None] | None = None

    @property
    def is_idle(self) -> bool:
        return not self._responses

    async def serve(self) -> None:
        reading = self._reading = asyncio.create_task(self._read_requests())
        try:
            await self.closed.wait()
            # A producer with acks=0 may close the connection right after its last request.
            await asyncio.wait([reading], timeout=_LINGER_S)
        finally:
            self.abort()
            tasks = [reading, *self._responses]
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    def check_deadline(self, now_s: float) -> None:
        if not self.is_idle and self.deadline_s < now_s + self._stall_s:
            self._allow(self._stall_s)
        if now_s > min(self._write_deadline_s, self.deadline_s):
            self.abort()

    def stop(self) -> None:
        """Closes the connection after the requests in progress."""
        if self._reading is not None:
            self._reading.cancel()
        if self._responses:
            self._responses[-1].add_done_callback(lambda _: self.transport.close())
        else:
            self.abort()

    def abort(self) -> None:
        if self._reading is not None:
            self._reading.cancel()
        if not self.closed.is_set():
            self.transport.abort()
            self.connection_lost(None)

    @contextmanager
    def _closing_on_error(self) -> Iterator[None]:
        try:
            yield
        except (MalformedError, HoldfastError) as error:
            _LOG.warning("closing a connection", peer=self._peer, reason=str(error))
            self._broker.metrics.observe("Connection", type(error).__name__, None)
            self.abort()
        except Exception:
            _LOG.exception("request failed", peer=self._peer)
            self._broker.metrics.observe("Connection", "Internal", None, is_fault=True)
            self.abort()

    async def _read_requests(self) -> None:
        with self._closing_on_error(), suppress(EOFError):
            while not self._broker.peers.is_introduced():
                await asyncio.sleep(_POLL_S)
                self.deadline_s = monotonic() + self._stall_s
            while not self._session.is_ending:
                await (self._read_token() if self._session.awaits_token else self._read_request())
            self.transport.close()

    async def _read_request(self) -> None:
        self._allow(_IDLE_S)
        size, key, version, correlation_id = _HEAD.unpack(await self.read(_HEAD.size))
        self._allow(self._stall_s)
        api = self._admit(size, key, version)
        memory = Reservation(self._broker.requests, self._session.caller.tenant)
        try:
            await self._dispatch(_Exchange(api, version, correlation_id, size, memory))
        except BaseException:
            memory.resize(0)
            raise
        if key != PRODUCE or len(self._responses) >= _PIPELINED_MAX:
            await asyncio.wait([self._responses[0 if key == PRODUCE else -1]])

    async def _read_token(self) -> None:
        api, size = APIS[SASL_AUTHENTICATE], int.from_bytes(await self.read(4))
        if size > api.bytes_max:
            raise MalformedError(f"a SASL token has more than {api.bytes_max} bytes")
        self._session.awaits_token = False
        request = Request(auth_bytes=await self.read(size))
        exchange = _Exchange(api, 0, 0, size, Reservation(self._broker.requests, ""), is_bare=True)
        await asyncio.wait([self._begin(exchange, "", request)])

    def _allow(self, seconds: float) -> None:
        if self._session.caller.tenant:
            self.deadline_s = monotonic() + seconds

    def _admit(self, size: int, key: int, version: int) -> Api:
        if (api := APIS.get(key)) is None:
            raise MalformedError(f"API {key} is not supported, or the client does not speak Kafka")
        caller = self._session.caller
        if not caller.tenant and not api.is_open:
            refusal = Refusal(caller.host, action=api.name, reason="the client did not use SASL")
            self._broker.refusals.add(refusal)
            raise MalformedError("the client did not log in: set its SASL mechanism to PLAIN")
        if version not in api.versions and key != codec.API_VERSIONS:
            raise MalformedError(f"version {version} of {api.name} is not supported")
        # A client resends its request after a reset, so one that is too large gets an error.
        bytes_max = api.bytes_max if api.is_open else _REQUEST_BYTES_MAX
        if size < _HEAD.size - 4 or (size > bytes_max and key != PRODUCE):
            raise MalformedError(f"{api.name} has {size} bytes, and at most {bytes_max} fit")
        return api

    async def _dispatch(self, exchange: _Exchange) -> None:
        api, unread = exchange.api, exchange.size - _HEAD.size + 4
        size = min(exchange.size, api.bytes_max)
        items_max = min(_ITEMS_MAX, size // 2)
        if not api.is_open:
            await exchange.memory.take(size + (items_max + 4) * _ITEM_BYTES)
        reader: codec.Reader
        if size < exchange.size:
            reader = codec.StreamingReader(self.read, unread, size, items_max)
            if api.has_error_code:
                await reader.discard(unread)
                client_id, request = "", Request()
            else:  # Its errors are given for each item, so the items must be read.
                client_id, request = await reader.receive(api.key, exchange.version)
            request.is_too_large = True
        else:
            await self.fill(frame := uncleared(unread))
            reader = codec.Reader(frame, items_max)
            if exchange.version in api.versions:
                client_id, request = reader.read(api.key, exchange.version)
            else:  # The client retries with one of the versions that the response lists.
                client_id, request, exchange.version = "", Request(is_too_new=True), 0
        exchange.memory.resize(size + (items_max - reader.items_left + 4) * _ITEM_BYTES)
        if api.key != PRODUCE and self._responses:
            await asyncio.wait([self._responses[-1]])
        if api.key == OFFSET_COMMIT and size == exchange.size and self.peek():
            request = self._merge_commits(exchange, request)
        self._begin(exchange, client_id, request)

    def _merge_commits(self, exchange: _Exchange, first: Request) -> Request:
        """Consumes the commits that are queued behind `first`, and returns one merged request."""
        commits, items = MergedCommits(first), 0
        while commits.is_open and items < _MERGED_ITEMS_MAX:
            if len(arrived := self.peek()) < _HEAD.size:
                break
            size, key, version, correlation_id = _HEAD.unpack_from(arrived)
            is_whole = _HEAD.size <= size + 4 <= len(arrived)
            if not is_whole or (key, version) != (OFFSET_COMMIT, exchange.version):
                break
            reader = codec.Reader(arrived[_HEAD.size : size + 4], _MERGED_ITEMS_MAX)
            try:
                if not commits.add(reader.read(key, version)[1]):
                    break
            except MalformedError:  # The error is raised when that request is read normally.
                break
            self.skip(size + 4)
            exchange.merged.append((correlation_id, size))
            items += 1 + _MERGED_ITEMS_MAX - reader.items_left
        if not exchange.merged:
            return first
        exchange.commits = commits
        exchange.memory.grow(items * _ITEM_BYTES)
        return commits.request()

    def _begin(self, exchange: _Exchange, client_id: str, request: Request) -> asyncio.Task[None]:
        call = Call(self._session, exchange.version, client_id, exchange.api.retriable)
        previous = self._responses[-1] if self._responses else None
        task = asyncio.create_task(self._respond(exchange, call, request, previous))
        self._responses.append(task)

        def finish(_: object) -> None:
            self._responses.remove(task)
            exchange.memory.resize(0)
            call.memory.resize(0)

        task.add_done_callback(finish)
        return task

    async def _respond(
        self, exchange: _Exchange, call: Call, request: Request, previous: asyncio.Task[None] | None
    ) -> None:
        with self._closing_on_error():
            response = await _handle(exchange.api, call, request)
            if previous is not None and not previous.done():
                await asyncio.wait([previous])
            await self._send(exchange, call, response)

    async def _send(self, exchange: _Exchange, call: Call, response: Response | None) -> None:
        api, frames = exchange.api, _frames(exchange, call, response)
        sizes = [sum(map(len, frame)) for frame in frames]
        if any(sizes):
            call.memory.resize(sum(sizes))
            self._write_deadline_s = monotonic() + self._stall_s
            await self.write([piece for frame in frames for piece in frame])
            self._write_deadline_s = math.inf
        code = call.code.name.upper() if call.code else OK
        seconds = None if api.waits else monotonic() - exchange.started_s
        for (_, received), sent in zip([(0, exchange.size), *exchange.merged], sizes, strict=True):
            self._broker.metrics.observe(
                api.name,
                code,
                seconds,
                is_fault=call.is_fault,
                tenant=call.tenant,
                received_bytes=received,
                sent_bytes=sent,
            )


def _frames(exchange: _Exchange, call: Call, response: Response | None) -> list[list[Buffer]]:

    def encode(response: Response) -> list[Buffer]:
        response = {**response, "throttle_time": call.throttle_ms}
        return codec.encode(exchange.api.key, exchange.version, exchange.correlation_id, response)

    if exchange.is_bare:
        return [[] if call.code else [bytes(4)]]  # The server's token is empty.
    if response is None:
        return [[]]
    if exchange.commits is None:
        return [encode(response)]
    parts = exchange.commits.responses(response)
    encoded = {key: b"".join(encode(it)) for key, it in {id(it): it for it in parts}.items()}
    numbers = [exchange.correlation_id, *(number for number, _ in exchange.merged)]
    return [
        [_renumbered(encoded[id(it)], number)] for it, number in zip(parts, numbers, strict=True)
    ]


def _renumbered(frame: bytes, correlation_id: int) -> bytes:
    return frame[:4] + correlation_id.to_bytes(4, signed=True) + frame[8:]


async def _handle(api: Api, call: Call, request: Request) -> Response | None:
    if hasattr(request, "is_too_new"):
        return {**await api_versions(call, request), "error_code": ErrorCode.unsupported_version}
    if hasattr(request, "is_too_large") and api.key != PRODUCE:
        text = f"a {api.name} request may have at most {api.bytes_max} bytes"
        call.refusal = KafkaError(ErrorCode.message_too_large, text)
        if api.has_error_code:
            return call.failed(call.refusal)
    # Wait until the tenant is within its memory budget. Produce must not wait, because its batches
    # could then overtake one another.
    if not api.is_open and api.key != PRODUCE:
        await call.memory.take(0)
    try:
        return await api.handler(call, request)
    except FAILURES as error:
        if not api.has_error_code:
            raise
        return call.failed(error)
