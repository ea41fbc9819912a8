"""Presigned URLs of Signature Version 2, which boto3 still makes by default.

Version 2 does not sign the host or most query parameters, so a URL could be altered into a
different request. To prevent that, the gateway accepts such a URL only for an object, and only if
each parameter is signed or has no effect.
"""

from __future__ import annotations

import base64
import hmac

from holdfast_gateways.s3.auth.sigv4 import check_life, mismatch
from holdfast_gateways.s3.protocol.errors import S3Error
from holdfast_gateways.s3.protocol.options import is_ignorable_parameter
from holdfast_gateways.s3.protocol.request import Request, whole_number

PARAMETERS = ("AWSAccessKeyId", "Expires", "Signature")
SIGNED_HEADERS = ("content-md5", "content-type")
_SIGNED_PARAMETERS = ("partNumber", "tagging", "uploadId", "uploads", "versionId")
_SIGNED_BY_CLIENTS = frozenset(
    [
        *_SIGNED_PARAMETERS,
        *(f"response-content-{it}" for it in ("disposition", "encoding", "language", "type")),
        *("response-cache-control", "response-expires", "policy", "replication", "requestPayment"),
        *("restore", "select", "select-type", "storageClass", "torrent", "versioning", "versions"),
        "website",
    ]
)
"""The parameters that `_hidden_parameter` looks for. Clients sign them, and they can come after an
accepted parameter in the sorted string that is signed."""


def refusal(what: str) -> S3Error:
    """Returns the error for a use of Signature Version 2 that is not supported."""
    return S3Error(
        "InvalidRequest",
        f"Signature Version 2 is not supported {what}: use AWS4-HMAC-SHA256, in boto3 with "
        "Config(signature_version='s3v4')",
    )


def _hidden_parameter(name: str, value: str) -> str | None:
    """Returns the name of a signed parameter that is embedded in `value` as `&NAME`, or None.

    Version 2 signs values without escaping. So `a=1&b=2` has the same signature as a single
    parameter `a` with the value "1&b=2".
    """
    names = (part.partition("=")[0] for part in value.split("&")[1:])
    return next((it for it in names if it >= name and it in _SIGNED_BY_CLIENTS), None)


class LegacyUrlSignature:
    """The Version 2 signature of a presigned URL. Raises S3Error."""

    is_presigned = True

    def __init__(self, request: Request, method: str, now_s: float) -> None:
        self.key_id, expires, self._signature = (request.query.get(it, "") for it in PARAMETERS)
        expires_at_s = whole_number("Expires", expires)
        check_life(expires_at_s, expires_at_s - now_s, now_s)
        if not request.key:
            raise refusal("for operations on buckets")
        headers, parameters = dict(request.headers), []
        for name, value in sorted(request.query.items()):
            if name in SIGNED_HEADERS or name.lower().startswith("x-amz-"):
                headers.setdefault(name.lower(), value.encode().decode("latin-1"))
            elif name in _SIGNED_PARAMETERS or name.startswith("response-"):
                if (hidden := _hidden_parameter(name, value)) is not None:
                    raise refusal(f"with '&{hidden}' in the value of {name}")
                parameters.append(f"{name}={value}" if value else name)
            elif name not in PARAMETERS and not is_ignorable_parameter(method, name, value):
                raise refusal(f"with the parameter {name}")
        path = f"/{request.bucket}" * request.is_virtual_host + request.exchange.path
        lines = [method, *(headers.get(name, "") for name in SIGNED_HEADERS), expires]
        lines += [f"{it}:{headers[it]}" for it in sorted(headers) if it.startswith("x-amz-")]
        query = "?" + "&".join(parameters) if parameters else ""
        self._text = "\n".join([*lines, path]).encode("latin-1") + query.encode()

    def verify(self, secret: str) -> None:
        """Raises S3Error unless the URL was signed with `secret`."""
        expected = base64.b64encode(hmac.digest(secret.encode(), self._text, "sha1"))
        if not hmac.compare_digest(expected, self._signature.encode()):
            raise mismatch("URL")
