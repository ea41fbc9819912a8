"""The constants, errors and credentials that are needed to share volumes between sites."""

from __future__ import annotations

import os
import re
from datetime import UTC, datetime

import grpc

from holdfast_kvstore.errors import FailedPrecondition, HoldfastError, from_wire
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.security.bearer import TokenKind
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb

READ_LEASE_MS = 4_000
"""How long a read lease lasts without a renewal. All sites use the same value."""
FENCE_MS_MIN, FENCE_MS_MAX = 5_000, 86_400_000
ABSENCE_MS = 10_000
"""A home that was down for longer than this must contact its replicas before it serves again,
because one may have been promoted. A promoted replica waits longer than this before it serves."""
TWO_HOMES = "it was restored from a backup, and serves an old state of the volume as its own"
REPLICA_DAMAGED = "the replica has lost chunks, which it fetches from the home again"
IMPORT_GRACE_MS = 600_000
"""For how long a slice that is copied from another site is kept without a renewal."""
SHARED_MAX = 1024
"""The maximum number of shared volumes of one site."""
MESSAGE_BYTES_MAX = 16 << 20
PAGE_BYTES_MAX = 512 << 10
"""The size limit of one batch of metadata rows for a replica. The last row can exceed it."""
LINK_TOKEN = TokenKind("site", "a site gateway's token", "holdfast gateway site", 3650)
"""The site gateway's token, derived from the cluster secret. It grants access to all chunks."""
LABEL = re.compile(r"[A-Za-z0-9][A-Za-z0-9._/-]{0,62}")
"""The name or the value of a site's label."""
_SERVER_NAME = "holdfast-site"


def moved(name: str, volume_id: int, home: str) -> HoldfastError:
    """Returns the error for a call that must go to the volume's home."""
    return FailedPrecondition(
        f"volume {name!r} has its home at site {home!r}: do this there",
        reason=Reason.MOVED,
        volume=str(volume_id),
    )


def not_now(message: str, **details: str) -> HoldfastError:
    """Returns the error for a call that may succeed in a moment. The error is not `retryable`,
    because an automatic retry has the same sequence number, and would get the cached error
    again."""
    return FailedPrecondition(message, reason=Reason.WAIT, **details)


def is_deleted(snapshot: ns.VolumeRecord, existing: pb.SnapshotIds) -> bool:
    """Returns whether a snapshot was deleted: the list `existing` lacks it, and is not older."""
    return snapshot.revision <= existing.revision and snapshot.id not in existing.ids


def checked_reply(reply: pb.SiteReply) -> pb.SiteReply:
    """Returns a gateway's reply, or raises its error."""
    if reply.HasField("error"):
        raise from_wire(reply.error.code, reply.error.message, reply.error.details)
    return reply


def new_identity() -> tuple[bytes, bytes]:
    """Returns a PEM private key and its self-signed certificate. Peers pin the certificate."""
    # These large modules are imported late, because every client imports this one.
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.x509.oid import NameOID

    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, os.urandom(8).hex())])
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(datetime(2020, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(9999, 1, 1, tzinfo=UTC))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(_SERVER_NAME)]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    private = key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return private, certificate.public_bytes(pem)


def normalized_certificate(pem: bytes) -> bytes:
    """Returns the form in which certificates are stored and compared. Raises ValueError."""
    from cryptography import x509
    from cryptography.hazmat.primitives import serialization

    return x509.load_pem_x509_certificate(pem).public_bytes(serialization.Encoding.PEM)


def link_credentials(
    server: pb.SiteInfo, key: bytes, certificate: bytes
) -> grpc.ChannelCredentials:
    """Returns the credentials with which the holder of `key` calls the gateway of `server`."""
    return grpc.ssl_channel_credentials(server.certificate, key, certificate)


LINK_OPTIONS: tuple[tuple[str, int | str], ...] = (
    ("grpc.ssl_target_name_override", _SERVER_NAME),
    ("grpc.enable_http_proxy", 0),
    ("grpc.enable_retries", 0),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 10_000),  # This also limits a handshake's duration.
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.http2.ping_timeout_ms", 20_000),
    # A stream would otherwise start with a small window, and wait for round trips to widen it.
    ("grpc.http2.lookahead_bytes", MESSAGE_BYTES_MAX),
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
)
