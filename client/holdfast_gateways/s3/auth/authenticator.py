"""Decides who has sent a request."""

from __future__ import annotations

import re
import time
from dataclasses import dataclass

from holdfast_gateways.runtime.key_lookup import KeyLookup, KnownKey
from holdfast_gateways.runtime.sigv4 import ALGORITHM
from holdfast_gateways.s3.auth import legacy_url, sigv4
from holdfast_gateways.s3.auth.sigv4 import ChunkChain
from holdfast_gateways.s3.payload.checksums import is_of_empty_body
from holdfast_gateways.s3.protocol.errors import S3Error
from holdfast_gateways.s3.protocol.request import Request
from holdfast_kvstore.objects.access import NO_SESSION_TOKEN

_SIGNATURE_PARAMETERS = frozenset([*sigv4.PARAMETERS, *legacy_url.PARAMETERS])
_HEADER = re.compile(r"[a-z0-9_.-]+\n[^\x00-\x08\x0a-\x1f\x7f]*")


@dataclass(frozen=True, slots=True)
class Identity:
    """The key that signed a request."""

    key: KnownKey
    chunk_verifier: ChunkChain | None
    is_anonymous: bool = False
    """Whether the request is unsigned, and `key` is the gateway's anonymous key."""


async def authenticate(
    request: Request, method: str, keys: KeyLookup, anonymous_key: str = ""
) -> Identity:
    """Verifies that the request was signed for `method`. Raises S3Error and Unauthenticated.

    It then removes the signature from the request's query, and moves the headers out of it.
    """
    is_signed = "authorization" in request.headers or _SIGNATURE_PARAMETERS & request.query.keys()
    if anonymous_key and not is_signed:
        return Identity(await keys.find(anonymous_key), None, is_anonymous=True)
    signature = _signature_of(request, method)
    key = await keys.find(signature.key_id)
    identity = Identity(key, signature.verify(key.secret))
    if request.query:
        _move_headers(request, signature.is_presigned)
    if request.headers.pop("x-amz-security-token", "") not in ("", NO_SESSION_TOKEN):
        raise S3Error("InvalidToken", "an access key has no session token: unset AWS_SESSION_TOKEN")
    return identity


def _signature_of(
    request: Request, method: str
) -> sigv4.SignatureV4 | legacy_url.LegacyUrlSignature:
    header, now_s = request.headers.get("authorization"), time.time()
    is_presigned = not _SIGNATURE_PARAMETERS.isdisjoint(request.query)
    if header is None and not is_presigned:
        raise S3Error("AccessDenied", "there is no anonymous access: sign with an access key")
    if header is None:
        if "AWSAccessKeyId" in request.query:
            return legacy_url.LegacyUrlSignature(request, method, now_s)
        return sigv4.SignatureV4(request, method, now_s, is_presigned=True)
    if is_presigned:
        raise S3Error("InvalidArgument", "the request is signed both in a header and in its URL")
    if header.startswith("AWS "):
        raise legacy_url.refusal("in the Authorization header")
    if not header.startswith(f"{ALGORITHM} "):
        raise S3Error("InvalidArgument", f"the only supported authorization is {ALGORITHM}")
    return sigv4.SignatureV4(request, method, now_s, is_presigned=False)


def _move_headers(request: Request, is_presigned: bool) -> None:
    query, request.query = request.query, {}
    for parameter, text in query.items():
        name, value = parameter.lower(), text.encode().decode("latin-1")
        if parameter in _SIGNATURE_PARAMETERS:
            continue
        if not (name.startswith("x-amz-") or name in legacy_url.SIGNED_HEADERS):
            request.query[parameter] = text
        elif not _HEADER.fullmatch(f"{name}\n{value}"):
            raise S3Error("InvalidArgument", f"the parameter {name} is not a valid header")
        # Some SDKs presign with the checksum of a body that they do not have.
        elif is_presigned and is_of_empty_body(name, value):
            continue
        elif request.headers.setdefault(name, value) != value:
            raise S3Error("InvalidArgument", f"{name} differs between the URL and the headers")
