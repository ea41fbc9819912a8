"""Connections to other members, which are signed with the cluster secret."""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property

from google.protobuf.message import DecodeError, Message

from holdfast_kvstore.errors import ConfigInvalid, Corrupt, DeadlineExceeded, Unavailable
from holdfast_kvstore.metadata import frames
from holdfast_kvstore.metadata.calls import Headers, Method, Reply, TlsPems
from holdfast_kvstore.metadata.connection import keep_alive, new_signature
from holdfast_kvstore.metadata.pool import Pool, Watch
from holdfast_kvstore.runtime.waiting import interruptible, monotonic, on_loop
from holdfast_kvstore.security.reloading import Reloading
from holdfast_kvstore.security.secret import SIGNATURE_HEADER, Secret
from holdfast_kvstore.security.tls_files import (
    is_signed_by,
    read_certificates,
    read_private_key,
    server_context,
    with_remedy,
)
from holdfast_kvstore.settings.addresses import split_address
from holdfast_metanode.config import TlsSection

_CONNECT_S = 5.0
_PROBE_S = 10
_SILENCE_MS_MAX = 30_000
_STREAM_S_MAX = 3600.0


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
    server_context: ssl.SSLContext

    @classmethod
    def read(cls, section: TlsSection) -> TlsFiles:
        """Reads the files. Raises ConfigInvalid for one that is missing, invalid or too weak."""
        certificate = read_certificates(section.certificate, "tls.certificate")
        key = read_private_key(section.key, "tls.key", section.certificate, certificate)
        authority = read_certificates(section.ca_file, "tls.ca_file")
        if not is_signed_by(certificate, authority):
            raise ConfigInvalid(
                f"tls.certificate {section.certificate} was not signed by the CA in tls.ca_file "
                f"{section.ca_file}"
            )
        return cls(certificate, key, authority, server_context((), key, certificate))

    @classmethod
    def follow(cls, section: TlsSection) -> Reloading[TlsFiles]:
        """Like `read`, and reads the files again when they change."""
        paths = (section.certificate, section.key, section.ca_file)
        return Reloading(paths, lambda: cls.read(section))

    @property
    def key_pair(self) -> tuple[bytes, bytes]:
        return self.key, self.certificate

    @cached_property
    def client_context(self) -> ssl.SSLContext:
        return TlsPems(self.authority).context()


class Channels:
    """Calls other members. A call raises the member's error, or else Unavailable."""

    def __init__(
        self, secret: Secret, unix_ms: Callable[[], int], tls: Reloading[TlsFiles] | None
    ) -> None:
        self._secret, self._unix_ms, self._tls = secret, unix_ms, tls
        self._pool = Pool(self, self._context)

    def headers(self, signature: str = "") -> Headers:
        """See `Credential.headers`. Each connection is signed once."""
        signature = signature or new_signature(self._secret, self._unix_ms() // 1000)
        return ((SIGNATURE_HEADER, signature),)

    async def call(
        self, address: str, method: str, request: Message, reply: type[Reply], deadline_s: float
    ) -> Reply:
        """Makes a unary call."""
        return await on_loop(
            lambda: self.call_blocking(address, method, request, reply, deadline_s)
        )

    def call_blocking(
        self, address: str, method: str, request: Message, reply: type[Reply], deadline_s: float
    ) -> Reply:
        """Like `call`, for use on a thread."""
        body, end_s = request.SerializeToString(), monotonic() + deadline_s
        try:
            with interruptible():
                return reply.FromString(self._pool.call(address, method, body, end_s)[0])
        except DeadlineExceeded as error:
            raise Unavailable(error.message) from None
        except DecodeError:
            raise Corrupt(f"metadata node {address} sent a malformed response") from None

    def stream(self, address: str, method: Method[Reply], request: Message) -> Watch[Reply]:
        """Starts a streaming call, for use on a thread. It may also raise DeadlineExceeded."""
        body = request.SerializeToString()
        return self._pool.stream(address, method, body, _CONNECT_S, _STREAM_S_MAX)

    def signing_at(self, unix_s: int) -> Channels:
        """Returns new channels whose signatures claim this time. The caller must close them."""
        return Channels(self._secret, lambda: unix_s * 1000, self._tls)

    def close(self) -> None:
        self._pool.close()

    async def open(self, address: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Returns a connection with its signature sent. Raises OSError and Unavailable."""
        host, port = split_address(address)
        context = self._context()
        own = frames.PLAIN_PREFACE if context is None else frames.TLS_PREFACE
        async with asyncio.timeout(_CONNECT_S):
            reader, writer = await asyncio.open_connection(host, port)
            try:
                tune(writer.get_extra_info("socket"))
                writer.write(own)
                if (preface := await _read_preface(reader)) != own:
                    raise Unavailable(frames.preface_mismatch(preface))
                if context is not None:
                    await writer.start_tls(context, server_hostname=host)
            except BaseException as error:
                writer.transport.abort()
                if isinstance(error, ssl.SSLError):
                    raise Unavailable(with_remedy(error)) from None
                raise
        writer.write(frames.headers_frame(dict(self.headers())))
        return reader, writer

    def _context(self) -> ssl.SSLContext | None:
        return None if self._tls is None else self._tls.current().client_context


async def _read_preface(reader: asyncio.StreamReader) -> bytes:
    try:
        return await reader.readexactly(frames.PREFACE_BYTES)
    except asyncio.IncompleteReadError as error:
        return error.partial
    except ConnectionResetError:
        return b""
