"""Helpers for the gateways' `check` modules, which `holdfast validate` runs as a client.

Data stored through a gateway is read back with the Python client, to prove it serves this cluster.
"""

from __future__ import annotations

import hashlib
import hmac
import http.client
import re
import ssl
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Protocol

from holdfast import AccessKey, AdminClient, Cluster, Volume
from holdfast.errors import Corrupt, Unavailable
from holdfast_gateways.runtime.sigv4 import ALGORITHM, signing_key
from holdfast_kvstore.security.tls_files import read_certificates
from holdfast_kvstore.settings.addresses import split_address

BLOCK_BYTES = 4096
SPACE = "validate"
FILE_BYTES = 2 << 20
"""Too large to be stored inline, so that the file goes to the data nodes."""


def expect_equal(what: str, found: object, expected: object) -> None:
    """Raises Corrupt if something was not read as it was written."""
    if found != expected:
        raise Corrupt(f"{what} differs from what was written")


class Tenant(Protocol):
    """The tenant that was created for the checks."""

    @property
    def name(self) -> str: ...
    @property
    def key(self) -> str: ...
    @property
    def deadline_s(self) -> float: ...


@dataclass(frozen=True, slots=True)
class GatewayTarget:
    """The gateway to check, and the resources that the check may use."""

    address: str
    ca_file: str
    """Empty for a gateway without TLS."""
    tenant: Tenant
    cluster: Cluster
    volume: Volume | None
    """None if the cluster cannot store volumes."""
    admin: AdminClient
    wait_s: float
    """How long the gateway may take to establish its own connections."""


def http_call(
    target: GatewayTarget, method: str, path: str, body: bytes, headers: Mapping[str, str]
) -> tuple[bytes, str]:
    """Returns the body and cookie of a successful response. Raises Unavailable and OSError."""
    host, port = split_address(target.address)
    timeout = 2 * target.tenant.deadline_s
    connection = http.client.HTTPConnection(host, port, timeout)
    if target.ca_file:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        pem = read_certificates(Path(target.ca_file), "CA file")
        tls.load_verify_locations(cadata=pem.decode("ascii", errors="ignore"))
        connection = http.client.HTTPSConnection(host, port, timeout=timeout, context=tls)
    try:
        with closing(connection):
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            content = response.read(2 * FILE_BYTES)
    except http.client.HTTPException as error:
        raise Unavailable(f"{method} {path} got no valid HTTP response: {error!r}") from None
    if response.status >= 300:
        text = re.sub(r"(<[^>]*>|\s)+", " ", content[:1000].decode(errors="replace")).strip()
        raise Unavailable(f"{method} {path} returned {response.status}: {text[:300]}")
    return content, response.getheader("set-cookie", "").partition(";")[0]


def signed_headers(
    key: AccessKey, method: str, host: str, path: str, body: bytes, service: str = "s3"
) -> dict[str, str]:
    """Returns the headers of a request that has no query, and a path that needs no escaping."""
    now, digest = f"{datetime.now(UTC):%Y%m%dT%H%M%SZ}", hashlib.sha256(body).hexdigest()
    headers = {"host": host, "x-amz-content-sha256": digest, "x-amz-date": now}
    names, scope = ";".join(headers), f"{now[:8]}/us-east-1/{service}/aws4_request"
    lines = (f"{name}:{value}" for name, value in headers.items())
    request = "\n".join((method, path, "", *lines, "", names, digest))
    text = "\n".join((ALGORITHM, now, scope, hashlib.sha256(request.encode()).hexdigest()))
    code = hmac.digest(signing_key(key.secret, scope), text.encode(), "sha256")
    claims = f"Credential={key.id}/{scope}, SignedHeaders={names}, Signature={code.hex()}"
    return headers | {"authorization": f"{ALGORITHM} {claims}"}
