"""One client's gRPC channels: for operators, and to members that lack the framed protocol."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from threading import Lock
from typing import Any, Protocol

import grpc
import msgpack

from holdfast_kvstore.errors import (
    Closed,
    DeadlineExceeded,
    HoldfastError,
    Internal,
    InvalidArgument,
    PermissionDenied,
    Unauthenticated,
    Unavailable,
    Unsupported,
    from_wire,
)
from holdfast_kvstore.metadata.calls import (
    CLOSED_MEANWHILE,
    Credential,
    Method,
    Reply,
    Reply_co,
    TlsPems,
)
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.fork_gate import ForkGate

_OPTIONS = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.enable_retries", 0),
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.min_reconnect_backoff_ms", 200),
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.max_receive_message_length", 64 << 20),
    # Read streams on the caller's thread. A gRPC background thread would make every fork unsafe.
    ("SingleThreadedUnaryStream", 1),
)
_BY_STATUS: dict[grpc.StatusCode, type[HoldfastError]] = {
    grpc.StatusCode.INVALID_ARGUMENT: InvalidArgument,
    grpc.StatusCode.UNAUTHENTICATED: Unauthenticated,
    grpc.StatusCode.PERMISSION_DENIED: PermissionDenied,
    grpc.StatusCode.UNAVAILABLE: Unavailable,
    grpc.StatusCode.DEADLINE_EXCEEDED: DeadlineExceeded,
    grpc.StatusCode.UNIMPLEMENTED: Unsupported,
    grpc.StatusCode.CANCELLED: Closed,
}
_PROBE = "/grpc.health.v1.Health/Check"


GATE = ForkGate()
"""Makes a fork wait until no thread of this process is inside gRPC.

If a thread is inside gRPC at the moment of the fork, the child aborts at its first gRPC call. A
fork therefore cancels long-lived streams, and waits until the calls in progress have ended.
"""
GATE.register()


def drive_reconnect(channel: grpc.Channel, timeout_s: float) -> None:
    """Returns when `channel` is connected or closed, or after `timeout_s`.

    In grpcio 1.78, a blocking channel works on connecting only while a call waits on it. But
    ordinary calls on a disconnected channel fail at once. Mere retries therefore take seconds to
    reconnect, and never complete a TLS handshake. So this function makes a dummy call that waits.
    """
    with contextlib.suppress(grpc.RpcError, ValueError):  # ValueError: the channel is closed
        probe: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(_PROBE)
        probe(b"", timeout=timeout_s, wait_for_ready=True)


class Channels:
    """The channels by address. Thread-safe. Methods block, and raise Closed after `close`."""

    def __init__(self, credential: Credential, tls: TlsPems | None) -> None:
        self._credential = credential
        self._tls = tls
        self._lock = Lock()
        self._channels: dict[str, grpc.Channel] = {}
        self._is_closed = False

    def call(self, address: str, method: str, request: bytes, timeout_s: float) -> bytes:
        """Returns the response, or raises the error of the member or the connection."""
        start: grpc.UnaryUnaryMultiCallable[bytes, bytes | None]
        start = self._channel(address).unary_unary(method)
        headers = self._credential.headers(method, request)
        try:
            with GATE.inside():
                reply = start(request, timeout=timeout_s, metadata=headers)
        except grpc.RpcError as error:
            if error.code() is grpc.StatusCode.CANCELLED and not self._is_closed:
                raise Unavailable(f"metadata node {address} stopped during the call") from None
            raise _public_error(error, address) from None
        except ValueError:  # gRPC raises this if the channel has been closed.
            raise Closed(CLOSED_MEANWHILE) from None
        # gRPC can report success without a message if the channel is closed during the call.
        if reply is None:
            raise Unavailable(f"metadata node {address} ended the call without a response")
        return reply

    def stream(
        self, address: str, method: Method[Reply], request: bytes, life_s: float
    ) -> GrpcWatch[Reply]:
        start: grpc.UnaryStreamMultiCallable[bytes, Reply] = self._channel(address).unary_stream(
            method.path, response_deserializer=method.reply.FromString
        )
        headers = self._credential.headers(method.path, request)
        try:
            with GATE.inside():
                call = start(request, timeout=life_s, metadata=headers)
        except ValueError:
            raise Closed(CLOSED_MEANWHILE) from None
        return GrpcWatch(address, call)

    def reconnect(self, address: str, timeout_s: float) -> None:
        channel = self._channel(address)
        with GATE.inside():
            drive_reconnect(channel, timeout_s)

    def close(self) -> None:
        """Ends the calls in progress, and closes every channel."""
        with self._lock:
            self._is_closed = True
            channels = list(self._channels.values())
            self._channels.clear()
        for channel in channels:
            with GATE.inside():
                channel.close()

    def _channel(self, address: str) -> grpc.Channel:
        with self._lock:
            if self._is_closed:
                raise Closed(CLOSED_MEANWHILE)
            if address not in self._channels:
                self._channels[address] = self._open(address)
            return self._channels[address]

    def _open(self, address: str) -> grpc.Channel:
        with GATE.inside():
            if self._tls is not None:
                return grpc.secure_channel(address, self._tls.grpc_credentials(), options=_OPTIONS)
            return grpc.insecure_channel(address, options=_OPTIONS)


class _Stream(Protocol[Reply_co]):
    def __next__(self) -> Reply_co: ...

    def cancel(self) -> object: ...


class GrpcWatch(Iterator[Reply]):
    """A `Watch` over a gRPC stream."""

    def __init__(self, address: str, call: _Stream[Reply]) -> None:
        self.address = address
        self.cancelled = False
        self._call = call
        GATE.add_stream(self, self.cancel)

    def __iter__(self) -> GrpcWatch[Reply]:
        return self

    def __next__(self) -> Reply:
        try:
            with GATE.inside():
                return next(self._call)
        except grpc.RpcError as error:
            raise self._failed(error) from None

    def _failed(self, error: grpc.RpcError) -> HoldfastError:
        # The exception is the call object itself. Its traceback would form a reference cycle, which
        # keeps the reader's frames alive until the next garbage collection.
        error.__traceback__ = None
        return _public_error(error, self.address)

    def cancel(self) -> None:
        """Cancels the stream. A thread that iterates over it gets Closed."""
        self.cancelled = True
        GATE.remove_stream(self)
        self._call.cancel()

    def close(self) -> None:
        """Cancels the stream and frees it. No thread may still iterate over it."""
        self.cancel()
        # gRPC frees a single-threaded stream and its connection only once all its events are
        # consumed. No public method does that after a cancel, so private ones are used.
        call: Any = self._call
        with contextlib.suppress(AttributeError), GATE.inside():
            while call._state.due:
                call._consume_next_event()


def _public_error(error: grpc.RpcError, address: str) -> HoldfastError:
    """Returns the error that the server raised, or else one that matches the gRPC status."""
    status = error.code()
    details = error.details() or ""
    trailers: dict[str, str | bytes] = {it.key: it.value for it in error.trailing_metadata() or ()}
    code = trailers.get("holdfast-code")
    if isinstance(code, str):
        return from_wire(code, details, _details(trailers.get("holdfast-details-bin")))
    kind = _BY_STATUS.get(status, Internal)
    text = f"metadata node {address} responded with {status.name}: {details}"
    return kind(text, reason=Reason.UNREACHED) if kind is Unavailable else kind(text)


def _details(packed: str | bytes | None) -> dict[str, str]:
    if not isinstance(packed, bytes):
        return {}
    try:
        found = msgpack.unpackb(packed)
    except (ValueError, msgpack.UnpackException):
        return {}
    if not isinstance(found, dict):
        return {}
    return {str(key): str(value) for key, value in found.items()}
