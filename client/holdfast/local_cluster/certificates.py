"""A throwaway certificate authority, for the data nodes of a local cluster."""

from __future__ import annotations

import ipaddress
import secrets
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from holdfast.local_cluster.directory import write_private

_LIFE = timedelta(days=3650)
_PEM = serialization.Encoding.PEM


class Authority:
    """A new CA, whose key is never stored. Its certificate is written to `ca_file`."""

    def __init__(self, ca_file: Path) -> None:
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = _name(f"Holdfast local CA {secrets.token_hex(4)}")
        constraints = x509.BasicConstraints(ca=True, path_length=0)
        builder = self._builder(self._name, self._key, _LIFE).add_extension(constraints, True)
        ca_file.write_bytes(self._sign(builder))

    def issue(
        self, certificate_file: Path, key_file: Path, ips: Iterable[str], life: timedelta = _LIFE
    ) -> None:
        """Writes a new key, and its certificate for these IP addresses."""
        key = ec.generate_private_key(ec.SECP256R1())
        names = x509.SubjectAlternativeName(x509.IPAddress(ipaddress.ip_address(ip)) for ip in ips)
        builder = self._builder(_name("node"), key, life).add_extension(names, False)
        pkcs8, plain = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        write_private(key_file, key.private_bytes(_PEM, pkcs8, plain).decode().strip())
        certificate_file.write_bytes(self._sign(builder))

    def _builder(
        self, subject: x509.Name, key: ec.EllipticCurvePrivateKey, life: timedelta
    ) -> x509.CertificateBuilder:
        now, serial = datetime.now(UTC), x509.random_serial_number()
        return x509.CertificateBuilder(
            self._name, subject, key.public_key(), serial, now - timedelta(days=1), now + life
        )

    def _sign(self, builder: x509.CertificateBuilder) -> bytes:
        return builder.sign(self._key, hashes.SHA256()).public_bytes(_PEM)


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])
