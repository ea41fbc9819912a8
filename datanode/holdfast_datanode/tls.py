"""Reads the data node's TLS files, and passes them to the native node whenever they change."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator
from dataclasses import dataclass

import holdfast_native
from holdfast_datanode.config import DataNodeConfig
from holdfast_kvstore.errors import ConfigInvalid
from holdfast_kvstore.security.reloading import Reloading
from holdfast_kvstore.security.tls_files import (
    expiry_s,
    is_signed_by,
    read_certificates,
    read_private_key,
)

_CHECK_S = 0.5


@dataclass(frozen=True, slots=True)
class _Credentials:
    authorities: bytes | None
    certificate: holdfast_native.NodeCertificate | None = None
    expiry_s: float | None = None


class NodeTls:
    """The node's certificate, and the CA of its peers. Raises ConfigInvalid for an invalid file.

    A node without its own certificate still needs the CA, to connect to peers that use TLS.
    """

    def __init__(self, config: DataNodeConfig) -> None:
        self._config = config
        own = () if config.tls is None else (config.tls.certificate, config.tls.key)
        self._paths = [path for path in (*own, config.nodes_ca_file) if path is not None]
        self._files = Reloading(self._paths, self._read)

    @property
    def expiry_s(self) -> float | None:
        """When the certificate in use expires, in Unix seconds. None without `[tls]`."""
        return self._files.current().expiry_s

    @contextlib.contextmanager
    def applied_to(self, node: holdfast_native.Node) -> Iterator[None]:
        """Keeps the node's credentials current. It must be entered before the node listens."""
        stopping = threading.Event()

        def follow(applied: _Credentials) -> None:
            while not stopping.wait(_CHECK_S):
                if (current := self._files.current()) is not applied:
                    applied = _apply(node, current)

        first = _apply(node, self._files.current())
        if self._paths:
            threading.Thread(target=follow, args=(first,), name="tls-reload", daemon=True).start()
        try:
            yield
        finally:
            stopping.set()

    def _read(self) -> _Credentials:
        tls, ca_file = self._config.tls, self._config.nodes_ca_file
        if ca_file is None:
            return _Credentials(None)
        ca_name = "tls.ca_file" if tls is not None and tls.ca_file else "members_ca_file"
        authorities = read_certificates(ca_file, ca_name)
        if tls is None:
            return _Credentials(authorities)
        chain = read_certificates(tls.certificate, "tls.certificate")
        key = read_private_key(tls.key, "tls.key", tls.certificate, chain)
        if not is_signed_by(chain, authorities):
            raise ConfigInvalid(
                f"tls.certificate {tls.certificate} was not signed by the CA in {ca_name} {ca_file}"
            )
        address = self._config.advertise or self._config.listen
        try:
            certificate = holdfast_native.NodeCertificate(chain, key, authorities, address)
        except ValueError as error:
            raise ConfigInvalid(
                f"clients would refuse tls.certificate {tls.certificate} at {address} ({error}): "
                "it must be current, name that host in its subjectAltName, and not be a CA"
            ) from None
        return _Credentials(authorities, certificate, expiry_s(chain))


def _apply(node: holdfast_native.Node, credentials: _Credentials) -> _Credentials:
    if credentials.certificate is not None:
        node.set_certificate(credentials.certificate)
    if credentials.authorities is not None:
        # The native node may refuse a CA that Python accepts. That error is reported later, when a
        # peer first requires TLS.
        with contextlib.suppress(ValueError):
            node.set_node_ca(credentials.authorities)
    return credentials
