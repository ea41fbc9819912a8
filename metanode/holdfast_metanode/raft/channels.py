"""Connections to other members, framed or gRPC: options, TLS, signed calls."""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import cached_property
from typing import Any, TypeVar

import grpc
import grpc.aio
import msgpack
import structlog
from google.protobuf.message import Message

from holdfast_kvstore.errors import ConfigInvalid, Corrupt, HoldfastError, Unavailable, from_wire
from holdfast_kvstore.metadata import frames
from holdfast_kvstore.metadata.calls import TlsPems, may_grpc_accept
from holdfast_kvstore.metadata.connection import keep_alive
from holdfast_kvstore.security.reloading import Reloading
from holdfast_kvstore.security.secret import (
    NONCE_BYTES,
    SIGNATURE_HEADER,
    Secret,
    body_digest,
    sign,
)
from holdfast_kvstore.security.tls_files import (
    is_signed_by,
    read_certificates,
    read_private_key,
    server_context,
)
from holdfast_kvstore.settings.addresses import split_address
from holdfast_metanode.clock import Clock
from holdfast_metanode.config import TlsSection

_LOG = structlog.get_logger("tls")
MESSAGE_BYTES_MAX = 64 << 20
"""The largest gRPC message between members."""
OPTIONS = (
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    # By default a server closes idle connections that are pinged more often than every 5 minutes.
    ("grpc.http2.min_ping_interval_without_data_ms", 5_000),
    # A member that restarts is tried again soon.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    # Despite its name, this is the time that the TCP, TLS and HTTP/2 handshakes may take together.
    ("grpc.min_reconnect_backoff_ms", 2_000),
)
"""The options of every gRPC channel and server in the metadata cluster."""
_KEPT_MAX = 16
_CONNECT_S = 5.0
_PROBE_S = 10
_SILENCE_MS_MAX = 30_000
_Reply = TypeVar("_Reply", bound=Message)


def tune(connection: socket.socket) -> None:
    """Sends small writes at once, and has the kernel end a connection whose peer is gone."""
    keep_alive(connection, idle_s=_PROBE_S, probe_s=_PROBE_S, probes=2)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _SILENCE_MS_MAX)


@dataclass(frozen=True)
class TlsFiles:
    """The contents of a member's PEM files."""

    certificate: bytes
    key: bytes
    authority: bytes

    @classmethod
    def read(cls, section: TlsSection) -> TlsFiles:
        """Reads the files. Raises ConfigInvalid for one that is missing, not PEM, or mismatched."""
        certificate = read_certificates(section.certificate, "tls.certificate")
        key = read_private_key(section.key, "tls.key", section.certificate, certificate)
        authority = read_certificates(section.authority, "tls.ca_file")
        if not is_signed_by(certificate, authority):
            raise ConfigInvalid(
                f"tls.certificate {section.certificate} was not signed by the CA in tls.ca_file "
                f"{section.authority}"
            )
        return cls(certificate, key, authority)

    @classmethod
    def follow(cls, section: TlsSection) -> Reloading[TlsFiles]:
        """Like `read`, and reads the files again when they change."""
        paths = (section.certificate, section.key, section.authority)
        return Reloading(paths, lambda: cls.read(section))

    @property
    def key_pair(self) -> tuple[bytes, bytes]:
        return self.key, self.certificate

    @cached_property
    def server_context(self) -> ssl.SSLContext | None:
        """The TLS context that accepts framed connections, or None if the files suit only gRPC."""
        try:
            return server_context((), self.key, self.certificate)
        except ConfigInvalid as error:
            _LOG.warning("serving only gRPC, which is much slower", reason=error.message)
            return None

    @cached_property
    def client_context(self) -> ssl.SSLContext:
        return TlsPems(self.authority).context()

    def channel_credentials(self) -> grpc.ChannelCredentials:
        return grpc.ssl_channel_credentials(self.authority)


class Channels:
    """Opens connections to other members, and signs calls with the cluster secret."""

    def __init__(self, secret: Secret, clock: Clock, tls: Reloading[TlsFiles] | None) -> None:
        self._secret = secret
        self._clock = clock
        self._tls = tls
        self._kept: dict[str, grpc.aio.Channel] = {}

    async def open_framed(
        self, address: str
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter] | None:
        """Returns a connection with its signature sent, or None if the member has only gRPC.

        Raises OSError and Unavailable.
        """
        host, port = split_address(address)
        own = frames.PLAIN_PREFACE if self._tls is None else frames.TLS_PREFACE
        async with asyncio.timeout(_CONNECT_S):
            reader, writer = await asyncio.open_connection(host, port)
            try:
                tune(writer.get_extra_info("socket"))
                writer.write(own)
                if (preface := await _read_preface(reader)) != own:
                    if preface in (frames.PLAIN_PREFACE, frames.TLS_PREFACE):
                        raise Unavailable("only one of the two members uses TLS")
                    writer.transport.abort()
                    return None
                if self._tls is not None:
                    await writer.start_tls(self._tls.current().client_context, server_hostname=host)
            except BaseException as error:
                writer.transport.abort()
                if may_grpc_accept(error):
                    _LOG.warning("calling a member by gRPC, which is slower", reason=str(error))
                    return None
                raise
        writer.write(frames.headers_frame(dict(self.signed(frames.SIGNED_NAME, None))))
        return reader, writer

    def open_async(self, address: str) -> grpc.aio.Channel:
        if self._tls is None:
            return grpc.aio.insecure_channel(address, options=OPTIONS)
        return grpc.aio.secure_channel(
            address, self._tls.current().channel_credentials(), options=OPTIONS
        )

    @asynccontextmanager
    async def shared(self, address: str) -> AsyncIterator[grpc.aio.Channel]:
        """As `open_async`, but the channel is kept for the next caller unless the call fails."""
        channel = self._kept.pop(address, None) or self.open_async(address)
        try:
            yield channel
        except BaseException:
            await channel.close()
            raise
        if len(self._kept) >= _KEPT_MAX or self._kept.setdefault(address, channel) is not channel:
            await channel.close()

    async def call(
        self, address: str, method: str, request: Message, reply: type[_Reply], deadline_s: float
    ) -> _Reply:
        """Makes a signed unary call on a shared channel. Raises what `error_of` returns."""
        body = request.SerializeToString()
        metadata = self.signed(method, body)
        try:
            async with self.shared(address) as channel:
                send: Any = channel.unary_unary(method)
                return reply.FromString(await send(body, metadata=metadata, timeout=deadline_s))
        except grpc.aio.AioRpcError as error:
            raise error_of(error) from error

    async def close(self) -> None:
        while self._kept:
            await self._kept.popitem()[1].close()

    def open(self, address: str) -> grpc.Channel:
        """Opens a blocking gRPC channel, for use on a thread."""
        if self._tls is None:
            return grpc.insecure_channel(address, options=OPTIONS)
        return grpc.secure_channel(
            address, self._tls.current().channel_credentials(), options=OPTIONS
        )

    def signed(
        self, method: str, body: bytes | None, at_s: int | None = None
    ) -> tuple[tuple[str, str], ...]:
        """Returns the metadata that authenticates one call.

        `body` is the serialized request, or None for a stream. `at_s` overrides the Unix time.
        """
        credential = sign(
            self._secret,
            method,
            b"" if body is None else body_digest(body),
            self._clock.unix_ms() // 1000 if at_s is None else at_s,
            os.urandom(NONCE_BYTES),
        )
        return ((SIGNATURE_HEADER, credential),)


async def _read_preface(reader: asyncio.StreamReader) -> bytes:
    try:
        return await reader.readexactly(frames.PREFACE_BYTES)
    except (asyncio.IncompleteReadError, ConnectionResetError):
        return b""


def error_of(error: grpc.RpcError | grpc.aio.AioRpcError) -> HoldfastError:
    """Returns the error that the other member raised, or Unavailable if it did not respond."""
    trailing: Any = error.trailing_metadata() if hasattr(error, "trailing_metadata") else None
    # In grpcio 1.78, aio's Metadata has a keys() that yields pairs, which breaks dict() on it.
    metadata: dict[str, Any] = dict(iter(trailing or ()))
    code = metadata.get("holdfast-code")
    text = (error.details() if hasattr(error, "details") else None) or str(error)
    if not isinstance(code, str):
        return Unavailable(f"the other metadata member did not respond: {text}")
    try:
        details = msgpack.unpackb(metadata.get("holdfast-details-bin", b"\x80"))
    except ValueError as fault:
        raise Corrupt(f"error details are not MessagePack: {fault}") from error
    return from_wire(code, text, {str(name): str(value) for name, value in details.items()})
