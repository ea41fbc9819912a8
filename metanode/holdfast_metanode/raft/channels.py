"""gRPC channels to other members: options, TLS, signed calls."""

from __future__ import annotations

import os
from dataclasses import dataclass
from typing import Any

import grpc
import grpc.aio
import msgpack

from holdfast_kvstore.errors import ConfigInvalid, Corrupt, HoldfastError, Unavailable, from_wire
from holdfast_kvstore.reloading import Reloading
from holdfast_kvstore.secret import NONCE_BYTES, Secret, body_digest, sign
from holdfast_kvstore.tls_files import is_signed_by, read_certificates, read_private_key
from holdfast_metanode.clock import Clock
from holdfast_metanode.config import TlsSection

MESSAGE_BYTES_MAX = 64 << 20
"""Bytes of one gRPC message between members."""
_SIGNATURE = "holdfast-signature"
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
"""Of every channel and server of the metadata cluster."""


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """Content of the PEM files."""

    certificate: bytes
    key: bytes
    authority: bytes

    @classmethod
    def read(cls, section: TlsSection) -> TlsFiles:
        """Raises ConfigInvalid for a file that is missing, not PEM, or mismatched."""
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
        """For the listening side."""
        return self.key, self.certificate

    def channel_credentials(self) -> grpc.ChannelCredentials:
        """For the calling side."""
        return grpc.ssl_channel_credentials(self.authority)


class Channels:
    """Makes channels, and the credentials of single calls."""

    def __init__(self, secret: Secret, clock: Clock, tls: Reloading[TlsFiles] | None) -> None:
        self._secret = secret
        self._clock = clock
        self._tls = tls

    def open_async(self, address: str) -> grpc.aio.Channel:
        """A channel for the event loop that is running."""
        if self._tls is None:
            return grpc.aio.insecure_channel(address, options=OPTIONS)
        return grpc.aio.secure_channel(
            address, self._tls.current().channel_credentials(), options=OPTIONS
        )

    def open(self, address: str) -> grpc.Channel:
        """A channel for threads."""
        if self._tls is None:
            return grpc.insecure_channel(address, options=OPTIONS)
        return grpc.secure_channel(
            address, self._tls.current().channel_credentials(), options=OPTIONS
        )

    def signed(
        self, method: str, body: bytes | None, at_s: int | None = None
    ) -> tuple[tuple[str, str], ...]:
        """Metadata of one call. `body`: serialised request, None for a stream. `at_s`: the Unix
        time to sign with, if not the present."""
        credential = sign(
            self._secret,
            method,
            b"" if body is None else body_digest(body),
            self._clock.unix_ms() // 1000 if at_s is None else at_s,
            os.urandom(NONCE_BYTES),
        )
        return ((_SIGNATURE, credential),)


def error_of(error: grpc.RpcError | grpc.aio.AioRpcError) -> HoldfastError:
    """What the other member raised, or Unavailable if it did not answer."""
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
