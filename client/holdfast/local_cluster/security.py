"""The TLS and encryption settings of a local cluster's daemons, and the files that they name."""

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

from holdfast.errors import FailedPrecondition
from holdfast.local_cluster.directory import ClusterDirectory, write_private
from holdfast.local_cluster.layout import LocalLayout
from holdfast_kvstore.security.master_keys import KEY_BYTES

CA_FILE = "ca.pem"
_CERTIFICATE_FILE = "node.pem"
_KEY_FILE = "node.key"
_MASTER_KEY_FILE = "master.key"
_LIFE = timedelta(days=3650)
_PEM = serialization.Encoding.PEM


def create_credentials(directory: ClusterDirectory, layout: LocalLayout) -> None:
    """Creates the files that `layout` needs and the directory lacks.

    Raises FailedPrecondition for encryption in a directory that was created without it.
    """
    folder = directory.path
    if layout.tls and not (folder / _CERTIFICATE_FILE).exists():
        authority = Authority(folder / CA_FILE)
        authority.issue(folder / _CERTIFICATE_FILE, folder / _KEY_FILE, ["127.0.0.1"])
    if layout.encryption and not (folder / _MASTER_KEY_FILE).exists():
        if not directory.is_new():
            raise FailedPrecondition(
                f"{folder} has no {_MASTER_KEY_FILE}: restore that file, or use a new directory if "
                "this cluster was created without encryption"
            )
        write_private(folder / _MASTER_KEY_FILE, secrets.token_hex(KEY_BYTES))


def encryption_settings(folder: Path) -> dict[str, object]:
    """Returns the `[encryption]` section. A directory that was created with it keeps it."""
    path = folder / _MASTER_KEY_FILE
    return {"encryption": {"key_file": str(path)}} if path.exists() else {}


def tls_settings(folder: Path) -> dict[str, str]:
    """Returns the content of a data node's `[tls]` section."""
    files = {"certificate": _CERTIFICATE_FILE, "key": _KEY_FILE, "ca_file": CA_FILE}
    return {setting: str(folder / name) for setting, name in files.items()}


class Authority:
    """A throwaway CA for the data nodes. Its key is never stored; `ca_file` has its certificate."""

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
