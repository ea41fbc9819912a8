"""The checks that the default ports are free and that the configured cluster is reachable."""

from __future__ import annotations

import socket
import ssl
import time
from datetime import UTC, datetime
from pathlib import Path

from holdfast.errors import ConfigInvalid
from holdfast_cli.checks.finding import Finding, fine, note, problem
from holdfast_kvstore.security.tls_files import read_certificates
from holdfast_kvstore.settings.addresses import split_addresses

DEFAULT_PORTS = {7300: "metadata node", 7400: "data node"}
CONNECT_S = 1.0
CERTIFICATE_DAYS_MIN = 30
"""A member's certificate that expires in fewer days than this is reported."""


def check_ports() -> list[Finding]:
    """Checks whether the daemons' default ports are free."""
    found = []
    for port, daemon in DEFAULT_PORTS.items():
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError as error:
                found.append(
                    note(
                        f"port {port}",
                        f"in use ({error.strerror})",
                        f"if that is not your {daemon}, choose another port in `listen`",
                    )
                )
            else:
                found.append(fine(f"port {port}", f"free for a {daemon}"))
    return found


def check_reachable(address: str, ca_file: str = "", wait_s: float = CONNECT_S) -> list[Finding]:
    """Checks that each metadata node accepts connections, and when its certificate expires.

    `ca_file` is the PEM file that verifies the certificates. It is empty if TLS is off.
    """
    if not address:
        return [note("cluster", "none is configured", "`holdfast up` starts one on this machine")]
    tls = None
    if ca_file:
        # Python's default SSL context may refuse certificates that clients accept.
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.set_alpn_protocols(["h2"])
        try:
            pem = read_certificates(Path(ca_file), "CA file")
            tls.load_verify_locations(cadata=pem.decode("ascii", errors="ignore"))
        except (ConfigInvalid, OSError) as error:
            return [problem("authority", str(error), "pass the cluster's CA file as --ca-cert")]
    return [_check_address(one, tls, wait_s) for one in split_addresses(address)]


def _check_address(address: str, tls: ssl.SSLContext | None, wait_s: float) -> Finding:
    subject = f"member {address}"
    host, _, port = address.rpartition(":")
    host = host.strip("[]")
    try:
        with socket.create_connection((host, int(port)), wait_s) as connection:
            if tls is None:
                return fine(subject, "accepts connections")
            return _certified(subject, connection, host, tls)
    except (OSError, ValueError) as error:
        return problem(
            subject,
            f"cannot be reached: {error}",
            "check that the daemon is running, the address is right, and no firewall blocks it",
        )


def _certified(subject: str, connection: socket.socket, host: str, tls: ssl.SSLContext) -> Finding:
    try:
        with tls.wrap_socket(connection, server_hostname=host) as secured:
            certificate = secured.getpeercert() or {}
    except ssl.SSLCertVerificationError as error:
        return problem(
            subject,
            f"its certificate is refused: {error.verify_message}",
            "replace the certificate (docs/operations/security.md), or correct --ca-cert",
        )
    except ssl.SSLError as error:
        return problem(
            subject,
            f"does not use TLS: {error.reason}",
            "configure its [tls] section, or omit --ca-cert",
        )
    end_s = ssl.cert_time_to_seconds(str(certificate["notAfter"]))
    days = int((end_s - time.time()) // 86_400)
    found = (
        f"accepts connections, certificate expires {datetime.fromtimestamp(end_s, UTC):%Y-%m-%d}"
    )
    if days >= CERTIFICATE_DAYS_MIN:
        return fine(subject, found)
    return note(
        subject,
        f"{found}, in {days} days",
        "renew it before then (docs/operations/security.md)",
    )
