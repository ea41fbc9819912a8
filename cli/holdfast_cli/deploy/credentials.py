"""A cluster's secret, keys and tokens, its certificate authority, and the CA's certificates."""

from __future__ import annotations

import contextlib
import ipaddress
import secrets
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from holdfast.errors import ConfigInvalid, Unauthenticated
from holdfast_cli.deploy.cluster_file import is_ip_address
from holdfast_cli.deploy.folder import PRIVATE, OutputFolder
from holdfast_kvstore.security.bearer import GATEWAY_TOKEN
from holdfast_kvstore.security.secret import Secret, load_secret
from holdfast_kvstore.security.tls_files import is_signed_by
from holdfast_kvstore.text import as_utf8

_CA_LIFE = timedelta(days=3650)
_CERTIFICATE_LIFE = timedelta(days=825)
_RENEW_WITHIN = timedelta(days=90)
_CLOCK_SKEW = timedelta(hours=1)
_PEM = serialization.Encoding.PEM
_PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


class Credentials:
    """Reads the credentials of an output folder, and creates those that it lacks.

    With `renew`, it issues new certificates and tokens even if the old ones are far from expiry.
    """

    def __init__(self, folder: OutputFolder, renew: bool) -> None:
        self._folder = folder
        self._renew = renew
        self._now = datetime.now(UTC)
        self.secret = folder.kept("secret", _new_secret)
        path = folder.path / PRIVATE / "secret"
        first = load_secret(f"file:{path}").reveal() if path.exists() else self.secret.strip()
        self._signing_secret = Secret(first)
        self._key = self._parse_key("ca.key", folder.kept("ca.key", _new_key))
        self.ca_pem = as_utf8(folder.kept("ca.pem", self._new_authority))
        self._authority = self._parse_certificate("ca.pem", self.ca_pem)
        if self._authority.public_key() != self._key.public_key():
            raise ConfigInvalid(f"{path.with_name('ca.key')} is not the key of ca.pem beside it")
        self.ca_expiry = self._authority.not_valid_after_utc
        if self.ca_expiry < self._now:
            raise ConfigInvalid(f"{path.with_name('ca.pem')} expired on {self.ca_expiry:%Y-%m-%d}")

    def metrics_token(self) -> bytes:
        return self._folder.kept("metrics.token", _new_secret)

    def encryption_key(self, role: str) -> bytes:
        return self._folder.kept(f"{role}-encryption.key", _new_secret)

    def gateway_token(self, name: str) -> bytes:
        """Returns the gateway token called `name`. A new one is issued with `renew`, when the old
        one is close to expiry, or when the cluster secret has been rotated."""
        file, now_s = f"tokens/{name}.token", int(self._now.timestamp())
        kept = self._folder.read(file)
        if kept is not None and not self._renew:
            later_s = now_s + int(_RENEW_WITHIN.total_seconds())
            with contextlib.suppress(Unauthenticated):
                GATEWAY_TOKEN.verify(self._signing_secret, kept.decode("latin-1").strip(), later_s)
                return kept
        life_s = int(_CERTIFICATE_LIFE.total_seconds())
        token = f"{GATEWAY_TOKEN.issue(self._signing_secret, now_s, life_s)}\n".encode()
        self._folder.store(file, token)
        return token

    def key_pair(self, name: str, hosts: Sequence[str]) -> tuple[bytes, bytes]:
        """Returns the PEM certificate and private key called `name`, valid for `hosts`.

        A renewal keeps the key, so a daemon that reloads its files never finds a mismatched pair.
        """
        key_name, certificate_name = f"certificates/{name}.key", f"certificates/{name}.pem"
        key_pem = self._folder.read(key_name)
        if key_pem is None:
            self._folder.store(key_name, key_pem := _new_key())
        key = self._parse_key(key_name, key_pem)
        names = x509.SubjectAlternativeName(
            x509.IPAddress(ipaddress.ip_address(host))
            if is_ip_address(host)
            else x509.DNSName(host)
            for host in dict.fromkeys(hosts)
        )
        pem = self._folder.read(certificate_name)
        if pem is None or self._renew or not self._is_current(certificate_name, pem, key, names):
            self._folder.store(certificate_name, pem := self._issue(name, key, names))
        return pem, key_pem

    def _is_current(
        self, name: str, pem: bytes, key: _PrivateKey, names: x509.SubjectAlternativeName
    ) -> bool:
        certificate = self._parse_certificate(name, pem)
        return (
            certificate.not_valid_after_utc >= min(self._now + _RENEW_WITHIN, self.ca_expiry)
            and certificate.public_key() == key.public_key()
            and names in [extension.value for extension in certificate.extensions]
            and is_signed_by(pem, self.ca_pem)
        )

    def _new_authority(self) -> bytes:
        subject = _subject(f"Holdfast CA {secrets.token_hex(4)}")
        return (
            self._builder(subject, subject, self._key, self._now + _CA_LIFE)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(_key_usage(is_authority=True), critical=True)
            .sign(self._key, hashes.SHA256())
            .public_bytes(_PEM)
        )

    def _issue(self, name: str, key: _PrivateKey, names: x509.SubjectAlternativeName) -> bytes:
        expiry = min(self._now + _CERTIFICATE_LIFE, self.ca_expiry)
        issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())
        return (
            self._builder(_subject(name), self._authority.subject, key, expiry)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_key_usage(is_authority=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
            .add_extension(issuer, critical=False)
            .add_extension(names, critical=False)
            .sign(self._key, hashes.SHA256())
            .public_bytes(_PEM)
        )

    def _builder(
        self, subject: x509.Name, issuer: x509.Name, key: _PrivateKey, expiry: datetime
    ) -> x509.CertificateBuilder:
        public = key.public_key()
        return x509.CertificateBuilder(
            issuer, subject, public, x509.random_serial_number(), self._now - _CLOCK_SKEW, expiry
        ).add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)

    def _parse_key(self, name: str, pem: bytes) -> _PrivateKey:
        try:
            key = serialization.load_pem_private_key(as_utf8(pem), password=None)
        except (ValueError, TypeError):
            key = None
        if not isinstance(key, _PrivateKey):
            raise ConfigInvalid(
                f"{self._folder.path / PRIVATE / name} is not an unencrypted EC or RSA key in PEM"
            )
        return key

    def _parse_certificate(self, name: str, pem: bytes) -> x509.Certificate:
        try:
            return x509.load_pem_x509_certificate(pem)
        except ValueError:
            path = self._folder.path / PRIVATE / name
            raise ConfigInvalid(f"{path} is not a PEM certificate") from None


def _new_secret() -> bytes:
    return f"{secrets.token_hex(32)}\n".encode()


def _new_key() -> bytes:
    return ec.generate_private_key(ec.SECP256R1()).private_bytes(
        _PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _subject(name: str) -> x509.Name:
    # X.509 limits a common name to 64 characters. Clients check the alternative names instead.
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name[:64])])


def _key_usage(*, is_authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not is_authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_authority,
        crl_sign=is_authority,
        encipher_only=False,
        decipher_only=False,
    )
