"""The types that describe a call to the metadata cluster."""

from __future__ import annotations

import ssl
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Generic, Protocol, TypeVar

from google.protobuf.message import Message

from holdfast_kvstore.security.tls_files import each_certificate, load_key_pair

Reply = TypeVar("Reply", bound=Message)
Headers = tuple[tuple[str, str], ...]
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

    def headers(self, signature: str = "") -> Headers:
        """Returns the headers of the next call on a connection.

        `signature` is the last one that the connection has sent. A member verifies only a signature
        that differs from it, so a credential that repeats it signs each connection once.
        """


@dataclass(frozen=True, slots=True)
class TlsPems:
    """The content of a client's TLS files."""

    trusted: bytes
    private_key: bytes | None = field(default=None, repr=False)
    certificate: bytes | None = None
    ca_path: Path | None = None
    """Where `trusted` was read, for error messages."""

    def context(self) -> ssl.SSLContext:
        """Returns a context that verifies the server's certificate and host name."""
        # The strict checks of Python's default context refuse the certificates of many private CAs.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # An intermediate CA is trusted too.
        for certificate in each_certificate(self.trusted):
            with suppress(ssl.SSLError):  # System CA bundles contain malformed certificates.
                context.load_verify_locations(cadata=certificate.decode("ascii", "ignore"))
        if self.private_key and self.certificate:
            load_key_pair(context, self.private_key, self.certificate)
        return context
