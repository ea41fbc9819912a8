"""The types that describe a call to the metadata cluster, for gRPC and the framed protocol."""

from __future__ import annotations

import ssl
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Generic, Protocol, TypeVar

import grpc
from google.protobuf.message import Message

from holdfast_kvstore.security.tls_files import each_certificate, load_key_pair

Reply = TypeVar("Reply", bound=Message)
Reply_co = TypeVar("Reply_co", bound=Message, covariant=True)
Headers = tuple[tuple[str, str], ...]
_ONLY_SSL_REFUSES = (64, 66, 67, 68)
"""OpenSSL's codes for faults that gRPC may accept: a wrong IP address, weak keys and digests."""
CLOSED_MEANWHILE = "the cluster object was closed during this call"


@dataclass(frozen=True, slots=True)
class Method(Generic[Reply]):
    """One method of the metadata nodes."""

    path: str
    """The method's full gRPC name."""
    reply: type[Reply]
    is_read: bool = False
    """Whether this is a read, which a follower can serve. Its request has a field `wait_ms`."""


class Credential(Protocol):
    """The source of the authentication headers of each call."""

    def headers(self, method: str, body: bytes) -> Headers:
        """Returns the headers for a call of `method` with the serialized `body`.

        On a framed connection, `method` is `frames.SIGNED_NAME` and the body is empty.
        """


class Watch(Protocol[Reply_co]):
    """The responses of a streaming call. Its reader must close it, however it has ended."""

    address: str
    cancelled: bool

    def __iter__(self) -> Watch[Reply_co]: ...

    def __next__(self) -> Reply_co:
        """Returns the next response. Raises StopIteration, or a HoldfastError."""

    def cancel(self) -> None:
        """Cancels the stream from any thread. Its reader gets an error."""

    def close(self) -> None:
        """Ends the stream, and frees its resources."""


@dataclass(frozen=True, slots=True)
class TlsPems:
    """The content of a client's TLS files."""

    trusted: bytes
    private_key: bytes | None = field(default=None, repr=False)
    certificate: bytes | None = None
    ca_path: Path | None = None
    """Where `trusted` was read, for error messages."""

    def grpc_credentials(self) -> grpc.ChannelCredentials:
        return grpc.ssl_channel_credentials(self.trusted, self.private_key, self.certificate)

    def context(self) -> ssl.SSLContext:
        """Returns a context that verifies the server's certificate and host name."""
        # Python's default context refuses certificates that gRPC accepts.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # An intermediate CA is trusted too.
        for certificate in each_certificate(self.trusted):
            with suppress(ssl.SSLError):  # System CA bundles contain malformed certificates.
                context.load_verify_locations(cadata=certificate.decode("ascii", "ignore"))
        if self.private_key and self.certificate:
            load_key_pair(context, self.private_key, self.certificate)
        return context


def may_grpc_accept(error: BaseException) -> bool:
    """Returns whether gRPC might accept a certificate that `ssl` refused in a handshake.

    An example is a certificate with an IP address that is written as a DNS name.
    """
    return (
        isinstance(error, ssl.SSLCertVerificationError) and error.verify_code in _ONLY_SSL_REFUSES
    )
