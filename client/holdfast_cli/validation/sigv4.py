"""Signs simple requests with AWS Signature Version 4. The base install has no AWS SDK."""

from __future__ import annotations

import hashlib
import hmac
from datetime import UTC, datetime

from holdfast import AccessKey

_ALGORITHM = "AWS4-HMAC-SHA256"


def signed_headers(
    key: AccessKey, method: str, host: str, path: str, body: bytes, service: str = "s3"
) -> dict[str, str]:
    """Returns the headers of a request that has no query, and a path that needs no escaping."""
    now, digest = f"{datetime.now(UTC):%Y%m%dT%H%M%SZ}", hashlib.sha256(body).hexdigest()
    headers = {"host": host, "x-amz-content-sha256": digest, "x-amz-date": now}
    names, scope = ";".join(headers), f"{now[:8]}/us-east-1/{service}/aws4_request"
    lines = (f"{name}:{value}" for name, value in headers.items())
    request = "\n".join((method, path, "", *lines, "", names, digest))
    text = "\n".join((_ALGORITHM, now, scope, hashlib.sha256(request.encode()).hexdigest()))
    code = f"AWS4{key.secret}".encode()
    for part in (*scope.split("/"), text):
        code = hmac.digest(code, part.encode(), "sha256")
    claims = f"Credential={key.id}/{scope}, SignedHeaders={names}, Signature={code.hex()}"
    return headers | {"authorization": f"{_ALGORITHM} {claims}"}
