"""The Flight SQL client behind `Cluster.sql`."""

from __future__ import annotations

import math
import time
import warnings
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from importlib.util import find_spec
from threading import Lock
from typing import TYPE_CHECKING, Any

import grpc

from holdfast._meta.gateway_client import GatewayInfo
from holdfast._meta.tls import Tls
from holdfast._session import Target
from holdfast.errors import (
    ConfigInvalid,
    DeadlineExceeded,
    HoldfastError,
    InvalidArgument,
    Unavailable,
)
from holdfast_kvstore.checks import check_deadline, check_integer, check_text
from holdfast_kvstore.errors import from_wire
from holdfast_kvstore.metadata.calls import Headers
from holdfast_kvstore.runtime.randomness import RANDOM
from holdfast_kvstore.security.bearer import AUTHORIZATION
from holdfast_kvstore.settings.addresses import is_loopback, split_address
from holdfast_kvstore.sql import flight
from holdfast_kvstore.sql.flight import NAMESPACE_HEADER, NO_SCHEMA_HEADER, VOLUME_HEADER, url_of
from holdfast_proto import flight_pb2 as pb

if TYPE_CHECKING:
    import pyarrow as pa

_OPTIONS = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.keepalive_time_ms", 30_000),
    ("grpc.http2.max_pings_without_data", 0),
)
_MESSAGE_BYTES = 4 << 20
_BOUND_BYTES_MAX = 16 << 10
_PARALLEL_MAX = 16
_DEADLINE_S = 86_400.0
_ANNOUNCEMENT_S = 5.0
"""How long to wait for gateways to announce themselves to a new or stalled metadata leader."""
_LOOK_S = 0.2


class IncompleteResultWarning(UserWarning):
    """A statement has read a column of a topic's table that lacks the values of some records."""


@dataclass(slots=True)
class SqlStats:
    """What statements have cost. `Cluster.sql` adds to it."""

    scanned_bytes: int = 0
    """Bytes that gateways read from the cluster."""
    returned_bytes: int = 0
    """Bytes that gateways sent to this client."""
    endpoints: int = 0
    """The number of parts in which results came. A distributed scan has more than one."""
    is_truncated: bool = False
    """Whether `max_bytes` has ended a result early."""
    _lock: Lock = field(default_factory=Lock, repr=False, compare=False)
    previous_snapshot_id: int | None = None
    """The table's previous snapshot id, if the last statement removed or replaced rows."""
    undo_statement: str | None = None
    """A statement that restores the table's rows to `previous_snapshot_id`."""
    warnings: tuple[str, ...] = ()
    """The text of each `IncompleteResultWarning` of the last statement."""


class SqlClient(ABC):
    """The base of `Cluster` that runs SQL."""

    _target: Target

    @abstractmethod
    def gateways(self, protocol: str) -> list[GatewayInfo]:
        """Returns the running gateways of a protocol."""

    @abstractmethod
    def _key(self) -> str:
        """Returns the key to present to a gateway."""

    def sql(
        self,
        statement: str,
        parameters: Sequence[Any] = (),
        *,
        volume: str = "",
        namespace: str = "default",
        gateway: str | None = None,
        deadline: float | None = None,
        max_bytes: int | None = None,
        stats: SqlStats | None = None,
    ) -> pa.Table:
        """Runs a statement on the SQL gateways, and returns its result as an Arrow table.

            cluster.sql("SELECT * FROM 'holdfast://logs/*.parquet' WHERE level = ?", ["error"])

        A statement that changes a table returns the number of rows, in the column `count`.

        Args:
            statement: The SQL text.
            parameters: The values of `?`, or of `$1`, `$2` and so on.
            volume: The volume of tables whose names have none.
            namespace: The namespace of tables whose names have none.
            gateway: A URL such as "grpc+tls://HOST:7360". By default, any running gateway.
            deadline: Seconds after which it is cancelled. By default, the gateway's limit applies.
            max_bytes: After about this many bytes, the rest of the result is left out.
            stats: Receives the numbers of bytes scanned and returned, and how to undo a change.

        Raises:
            InvalidArgument: The statement is wrong, or a file cannot be read as a table.
            NotFound, PermissionDenied: A source does not exist, or the key may not read it.
            QuotaExceeded, DeadlineExceeded: The statement reached the memory or time limit.
            Unavailable: No gateway responded. A change may have been applied all the same.
        """
        check_text("statement", statement)
        if deadline is not None:
            check_deadline("deadline", deadline)
        if max_bytes is not None:
            check_integer("max_bytes", max_bytes, 0, 2**63)
        if not isinstance(parameters, list | tuple):
            raise InvalidArgument("parameters must be a list or tuple, with one value for each ?")
        target, defaults = self._target, {VOLUME_HEADER: volume, NAMESPACE_HEADER: namespace}
        call = _Call(
            self._key(),
            target.tls,
            defaults,
            deadline or _DEADLINE_S,
            max_bytes,
            stats or SqlStats(),
        )
        if gateway:
            return call.run([gateway], statement, parameters)
        # A gateway without TLS listens on the loopback address of its own host.
        is_local = all(map(_is_local, target.addresses))
        listed = self.gateways("sql")
        end_s = time.monotonic() + min(_ANNOUNCEMENT_S, deadline or math.inf)
        while not listed and time.monotonic() < end_s:
            time.sleep(_LOOK_S)
            listed = self.gateways("sql")
        urls = [url_of(it.address, it.tls) for it in listed if it.tls or is_local]
        call.add_headers(target.credential.client_headers())
        return call.run(urls, statement, parameters)


class _Call:
    """Runs one statement. An exception such as KeyboardInterrupt cancels it."""

    def __init__(
        self,
        key: str,
        tls: Tls | None,
        defaults: dict[str, str],
        deadline: float,
        max_bytes: int | None,
        stats: SqlStats,
    ) -> None:
        if find_spec("pyarrow") is None:
            raise ConfigInvalid("SQL needs pyarrow: pip install pyarrow")
        for value in defaults.values():
            check_text("volume or namespace", value)
            if not (value.isascii() and value.isprintable()):
                raise InvalidArgument(f"the volume or namespace {value!r} is not ASCII text")
        self._headers: Headers = (
            (AUTHORIZATION, f"Bearer {key}"),
            (NO_SCHEMA_HEADER, "1"),
            *defaults.items(),
        )
        self._tls, self._stats = tls, stats
        self._due_s = time.monotonic() + deadline
        self._bytes_left = math.inf if max_bytes is None else max_bytes
        message_bytes = -1 if max_bytes is None else min(max_bytes + _MESSAGE_BYTES, 2**31 - 1)
        self._options = (("grpc.max_receive_message_length", message_bytes), *_OPTIONS)
        self._channels: list[grpc.Channel] = []

    def add_headers(self, headers: Headers) -> None:
        """Adds headers. They may hold a gateway token, so call this only for gateways that the
        cluster itself lists."""
        self._headers += headers

    def run(self, gateways: list[str], sql: str, parameters: Sequence[Any]) -> pa.Table:
        """Returns the result, through the first of the gateways' URLs that responds."""
        import pyarrow as pa

        self._stats.previous_snapshot_id = self._stats.undo_statement = None
        self._stats.warnings = ()
        with ThreadPoolExecutor(_PARALLEL_MAX) as threads, ExitStack() as held:
            held.callback(self._close)  # Closing cancels the calls that the threads wait for.
            channel = self._connect(gateways)
            info = self._start(channel, sql, parameters)

            def fetch(endpoint: pb.FlightEndpoint) -> pa.Table:
                urls = [location.uri for location in endpoint.location]
                return self._fetch(urls, channel, endpoint.ticket)

            self._stats.endpoints += len(info.endpoint)
            result = pa.concat_tables(threads.map(fetch, info.endpoint))
        metadata = result.schema.metadata or {}
        if previous := metadata.get(flight.PREVIOUS_SNAPSHOT_KEY.encode()):
            self._stats.previous_snapshot_id = int(previous)
            self._stats.undo_statement = metadata[flight.UNDO_KEY.encode()].decode()
        self._stats.warnings = (
            *metadata.get(flight.WARNINGS_KEY.encode(), b"").decode().splitlines(),
        )
        for text in self._stats.warnings:
            warnings.warn(text, IncompleteResultWarning, stacklevel=3)
        return result

    def _close(self) -> None:
        self._due_s = 0
        for channel in self._channels:
            channel.close()

    def _open(self, url: str) -> grpc.Channel:
        scheme, _, address = url.rpartition("://")
        if scheme == "grpc+tls":
            credentials = self._tls.credentials() if self._tls else grpc.ssl_channel_credentials()
            channel = grpc.secure_channel(address, credentials, self._options)
        elif _is_local(address):
            channel = grpc.insecure_channel(address, self._options)
        else:
            raise InvalidArgument(f"the key would travel unencrypted to {url}: use grpc+tls://")
        self._channels.append(channel)
        return channel

    def _connect(self, urls: list[str]) -> grpc.Channel:
        """Picks a gateway that responds. This comes before the statement is sent, because a
        statement that changes data cannot be retried on another gateway."""
        failure = Unavailable("no SQL gateway is running: start one with `holdfast up --serve sql`")
        for url in RANDOM.sample(urls, len(urls)):
            channel = self._open(url)
            try:
                if len(urls) > 1:
                    list(self._call(channel, "Handshake", []))
                return channel
            except Unavailable as error:
                failure = error
        raise failure

    def _start(self, channel: grpc.Channel, sql: str, parameters: Sequence[Any]) -> pb.FlightInfo:
        query = pb.CommandStatementQuery(query=sql)
        command = flight.pack("CommandStatementQuery", query)
        if parameters:
            row = _row_of(parameters)
            if row.nbytes <= _BOUND_BYTES_MAX:  # One request takes the statement and its row.
                stream = b"".join([row.schema.serialize(), row.serialize()])
                bound = pb.CommandBoundStatement(query=sql, parameters=stream)
                return self._info(channel, flight.pack(flight.BOUND_STATEMENT, bound))
            body = flight.pack("ActionCreatePreparedStatementRequest", query)
            action = pb.Action(type="CreatePreparedStatement", body=body)
            (reply,) = self._call(channel, "DoAction", [action])
            _, prepared = flight.unpack(pb.Result.FromString(reply).body)
            messages = list(flight.encode(row.schema, [row]))
            messages[0].flight_descriptor.CopyFrom(_descriptor(_prepared_query(prepared)))
            (reply,) = self._call(channel, "DoPut", messages)
            command = _prepared_query(pb.PutResult.FromString(reply).app_metadata)
        return self._info(channel, command)

    def _info(self, channel: grpc.Channel, command: bytes) -> pb.FlightInfo:
        (reply,) = self._call(channel, "GetFlightInfo", [_descriptor(command)])
        return pb.FlightInfo.FromString(reply)

    def _fetch(self, urls: list[str], first: grpc.Channel, ticket: pb.Ticket) -> pa.Table:
        """Fetches one part of the result from one of `urls`, or else from `first`."""
        for url in urls if self._due_s else ():
            with suppress(Unavailable):
                return self._fetch([], self._open(url), ticket)
        messages: list[pb.FlightData] = []
        for reply in self._call(first, "DoGet", [ticket]):
            if messages and self._bytes_left < 0:
                self._stats.is_truncated = True
                break
            self._bytes_left -= len(reply)
            messages.append(pb.FlightData.FromString(reply))
        return flight.decode(messages).read_all()

    def _call(self, channel: grpc.Channel, method: str, requests: list[Any]) -> Iterator[bytes]:
        stub: Any = channel.stream_stream(f"/{flight.SERVICE}/{method}")
        bodies = (request.SerializeToString() for request in requests)
        with _translated_errors():
            call = stub(bodies, max(0, self._due_s - time.monotonic()), self._headers)
            for reply in call:
                with self._stats._lock:
                    self._stats.returned_bytes += len(reply)
                yield reply
        scanned_bytes = int(dict(call.trailing_metadata()).get(flight.SCANNED_TRAILER, 0))
        with self._stats._lock:
            self._stats.scanned_bytes += scanned_bytes


def _is_local(address: str) -> bool:
    try:
        return is_loopback(split_address(address)[0])
    except ValueError as error:
        raise InvalidArgument(f"the SQL gateway's address {error}") from None


def _descriptor(command: bytes) -> pb.FlightDescriptor:
    return pb.FlightDescriptor(type=2, cmd=command)


def _prepared_query(result: bytes) -> bytes:
    """Returns the command that runs the prepared statement whose handle starts `result`."""
    handle = pb.CommandPreparedStatementQuery.FromString(result)
    handle.DiscardUnknownFields()
    return flight.pack("CommandPreparedStatementQuery", handle)


def _row_of(parameters: Sequence[Any]) -> pa.RecordBatch:
    import pyarrow as pa

    try:
        return pa.record_batch({f"${it}": [value] for it, value in enumerate(parameters, 1)})
    except (pa.ArrowException, OverflowError) as error:
        raise InvalidArgument(f"a parameter has no SQL type: {error}") from None


@contextmanager
def _translated_errors() -> Iterator[None]:
    try:
        yield
    except grpc.RpcError as error:
        message = error.details() or ""
        failure: HoldfastError = Unavailable(f"the SQL gateway did not respond: {message}")
        trailers: Any = error.trailing_metadata() or ()
        if code := dict(trailers).get("holdfast-code"):
            failure = from_wire(str(code), message, {})
        elif error.code() == grpc.StatusCode.DEADLINE_EXCEEDED:
            failure = DeadlineExceeded("the statement was cancelled at its deadline")
        elif error.code() == grpc.StatusCode.RESOURCE_EXHAUSTED:
            failure = InvalidArgument(f"a row or a statement is too large: {message}")
        raise failure from None
