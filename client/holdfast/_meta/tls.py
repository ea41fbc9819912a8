"""TLS settings for connections to the metadata cluster."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from holdfast.errors import ConfigInvalid
from holdfast_kvstore.metadata.calls import TlsPems
from holdfast_kvstore.security.tls_files import read_certificates, read_private_key

if TYPE_CHECKING:
    import grpc


@dataclass(frozen=True, slots=True)
class Tls:
    """PEM files for TLS to the metadata nodes, which is required unless they are on loopback.

    Args:
        ca_file: The certificate of the CA that signed the metadata nodes' certificates.
        certificate: The client's certificate, if the metadata nodes ask for one.
        private_key: The private key of that certificate.

    Raises:
        ConfigInvalid: The CA file is missing, or only one of the other two is given.
    """

    ca_file: Path
    certificate: Path | None = None
    private_key: Path | None = None

    def __post_init__(self) -> None:
        given: object = self.ca_file  # A caller may pass an unset option.
        if given is None:
            raise ConfigInvalid("TLS needs ca_file, the certificate of the cluster's CA")
        if (self.certificate is None) != (self.private_key is None):
            raise ConfigInvalid("a certificate and its private key go together: give both")

    def credentials(self) -> grpc.ChannelCredentials:
        """Returns gRPC's credentials.

        Raises ConfigInvalid for a file that is missing or not PEM, and for a mismatched key.
        """
        import grpc  # It is slow to import, and calls to the metadata nodes do not need it.

        pems = _read(self)
        return grpc.ssl_channel_credentials(pems.trusted, pems.private_key, pems.certificate)


def pems_of(tls: Tls | None) -> TlsPems | None:
    """Reads the files, if there are any. Raises the errors of `Tls.credentials`."""
    return None if tls is None else _read(tls)


def _read(tls: Tls) -> TlsPems:
    trusted = read_certificates(tls.ca_file, "CA file")
    if tls.certificate is None or tls.private_key is None:
        return TlsPems(trusted, ca_path=tls.ca_file)
    certificate = read_certificates(tls.certificate, "certificate file")
    key = read_private_key(tls.private_key, "key file", tls.certificate, certificate)
    return TlsPems(trusted, key, certificate, tls.ca_file)
