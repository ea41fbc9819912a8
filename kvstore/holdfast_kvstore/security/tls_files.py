"""Reads and checks PEM files, so that a wrong one is named before a handshake fails."""

from __future__ import annotations

import contextlib
import os
import re
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from holdfast_kvstore.errors import ConfigInvalid
from holdfast_kvstore.runtime import memfd
from holdfast_kvstore.settings.config_file import expand_home
from holdfast_kvstore.text import as_utf8

if TYPE_CHECKING:  # cryptography is slow to import, and only TLS needs it.
    from cryptography import x509

_FILE_BYTES_MAX = 4 << 20
_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----")
_UNKNOWN_ISSUER = re.compile(r"unable to get local issuer|self.signed certificate")
_REMEDIES = {
    64: "a certificate must list an IP address as such (IP:), not as a DNS name",
    **dict.fromkeys((66, 67, 68), "issue one with SHA-256, and RSA keys of at least 2,048 bits"),
}
"""What to do about a refused certificate, by OpenSSL's verification code."""


def read_certificates(path: Path, what: str) -> bytes:
    """Returns the PEM text of a file of certificates. Raises ConfigInvalid, naming it `what`."""
    pem = _read(path, what)
    if next(_parse(pem), None) is None:
        hint = (
            "it holds a private key"
            if b"PRIVATE KEY-----" in pem
            else "expected a block from -----BEGIN CERTIFICATE----- to -----END CERTIFICATE-----"
        )
        raise ConfigInvalid(f"{what} {path} is not a PEM certificate: {hint}")
    return pem


def read_private_key(path: Path, what: str, certificate_path: Path, certificate: bytes) -> bytes:
    """Returns the PEM text of the key of the first certificate in `certificate`.

    Raises ConfigInvalid if the file holds no key, an encrypted key, or another certificate's key.
    """
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    pem = _read(path, what)
    try:
        key = load_pem_private_key(pem, password=None)
    except TypeError:
        raise ConfigInvalid(
            f"{what} {path} is encrypted: remove its passphrase with `openssl pkey`"
        ) from None
    except (ValueError, UnsupportedAlgorithm):
        raise ConfigInvalid(f"{what} {path} is not a PEM private key") from None
    if key.public_key() != next(_parse(certificate)).public_key():
        raise ConfigInvalid(f"{what} {path} does not match the certificate in {certificate_path}")
    return pem


def is_signed_by(chain: bytes, authorities: bytes) -> bool:
    """Whether a certificate of `chain` is one of `authorities`, or was issued by one of them."""
    trusted = list(_parse(authorities))
    return any(
        certificate == authority or _issued(authority, certificate)
        for certificate in _parse(chain)
        for authority in trusted
    )


def only_certificates(pem: bytes) -> bytes:
    """Returns `pem` without anything else that its file holds, such as a private key."""
    return b"".join(block + b"\n" for block in each_certificate(pem))


def each_certificate(pem: bytes) -> list[bytes]:
    """Returns the PEM text of each certificate."""
    return _CERTIFICATE.findall(pem)


def expiry_s(chain: bytes) -> float:
    """Returns when the first certificate of a chain expires, in Unix seconds."""
    return min(certificate.not_valid_after_utc.timestamp() for certificate in _parse(chain))


def is_unknown_issuer(message: str) -> bool:
    """Whether an error says that no trusted CA signed the server's certificate."""
    return _UNKNOWN_ISSUER.search(message) is not None


def with_remedy(error: Exception) -> str:
    """Returns the text of a connection's error, with what to do if it refuses a certificate."""
    remedy = isinstance(error, ssl.SSLCertVerificationError) and _REMEDIES.get(error.verify_code)
    return f"{error}; {remedy}" if remedy else str(error)


def _issued(authority: x509.Certificate, certificate: x509.Certificate) -> bool:
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

    if certificate.issuer != authority.subject:
        return False
    try:
        certificate.verify_directly_issued_by(authority)
    except InvalidSignature:
        return False
    except (ValueError, TypeError, UnsupportedAlgorithm):
        return True  # The signature cannot be checked here, so the TLS handshake decides.
    return True


def _parse(pem: bytes) -> Iterator[x509.Certificate]:
    """Yields the certificates. It skips malformed ones, which old system CA bundles contain."""
    from cryptography import x509

    for block in each_certificate(pem):
        with contextlib.suppress(ValueError, x509.InvalidVersion):
            yield x509.load_pem_x509_certificate(block)


def _read(path: Path, what: str) -> bytes:
    try:
        with expand_home(path).open("rb") as file:
            return as_utf8(file.read(_FILE_BYTES_MAX))
    except OSError as error:
        raise ConfigInvalid(f"{what} {path} cannot be read: {error.strerror}") from None


def server_context(alpn: tuple[str, ...], key: bytes, chain: bytes) -> ssl.SSLContext:
    """Returns the TLS context of a server with a PEM key and chain. Raises ConfigInvalid."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    if alpn:
        context.set_alpn_protocols(alpn)
    try:
        load_key_pair(context, key, chain)
    except ssl.SSLError as error:
        raise ConfigInvalid(f"the certificate file cannot be used: {error}") from None
    return context


def load_key_pair(context: ssl.SSLContext, key: bytes, chain: bytes) -> None:
    """Gives `context` a PEM key and chain from memory, although `ssl` reads only files."""
    with os.fdopen(memfd.create("holdfast-tls"), "wb", buffering=0) as file:
        file.write(key + b"\n" + chain)
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
