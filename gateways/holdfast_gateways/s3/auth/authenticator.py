"""Authenticates the sender of an S3 request."""

from __future__ import annotations

import asyncio
import re
import time
from dataclasses import dataclass

from holdfast_gateways.runtime.key_lookup import KeyLookup, KnownKey
from holdfast_gateways.runtime.sigv4 import ALGORITHM
from holdfast_gateways.s3.auth import legacy_url, post_policy, sigv4
from holdfast_gateways.s3.auth.sigv4 import ChunkChain
from holdfast_gateways.s3.payload.checksums import is_of_empty_body
from holdfast_gateways.s3.payload.form import Form
from holdfast_gateways.s3.protocol.errors import S3Error
from holdfast_gateways.s3.protocol.request import BUCKET, Request, check_key
from holdfast_kvstore.objects.access import NO_SESSION_TOKEN, VIEW_TOKEN_PREFIX

_SIGNATURE_PARAMETERS = frozenset([*sigv4.PARAMETERS, *legacy_url.PARAMETERS])
_HEADER = re.compile(r"[a-z0-9_.-]+\n[^\x00-\x08\x0a-\x1f\x7f]*")
_VIEW_TOKEN = re.compile(f"{VIEW_TOKEN_PREFIX}(?P<view>{BUCKET.pattern})/(?P<buckets>.*)")
_FORM_HEADERS = re.compile(
    r"x-amz-.*|cache-control|expires|content-(type|disposition|encoding|language|md5)", re.DOTALL
)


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

    It then removes the signature from the query, and turns the query parameters that stand for
    headers into headers.
    """
    is_signed = "authorization" in request.headers or _SIGNATURE_PARAMETERS & request.query.keys()
    if anonymous_key and not is_signed:
        return Identity(await keys.find(anonymous_key), None, is_anonymous=True)
    signature = _signature_of(request, method)
    key = await keys.find(signature.key_id)
    identity = Identity(key, signature.verify(key.secret))
    if request.query:
        _move_headers(request, signature.is_presigned)
    # The holder of a presigned URL must not be able to choose another bucket.
    if not signature.is_presigned:
        _enter_view(request)
    _check_no_token(request)
    return identity


async def authenticate_form(
    request: Request, keys: KeyLookup, anonymous_key: str, wait_s: float
) -> Identity:
    """As `authenticate`, for a browser's upload. It reads the fields that precede the file."""
    form = request.form = Form(request.exchange)
    try:
        async with asyncio.timeout(wait_s):
            await form.read_fields()
    except TimeoutError:
        raise S3Error("RequestTimeout", f"the form's fields took more than {wait_s:g} s") from None
    fields = form.fields
    if "key" not in fields:
        raise S3Error("InvalidArgument", "the form needs the field key, before the file")
    # Check the length before the substitution too, because a key with many `${filename}`
    # variables could expand to a huge string.
    name = check_key(fields["key"]).replace("${filename}", form.file_name)
    request.key = fields["key"] = check_key(name)
    if not post_policy.SIGNATURE_FIELDS.isdisjoint(fields):
        signature = post_policy.PolicySignature(fields)
        identity = Identity(await keys.find(signature.key_id), None)
        signature.verify(identity.key.secret)
        post_policy.enforce(form, request.bucket, time.time())
    elif anonymous_key:
        identity = Identity(await keys.find(anonymous_key), None, is_anonymous=True)
    else:
        raise S3Error("AccessDenied", "there is no anonymous access: sign the form's policy")
    _replace_headers(request, fields)
    _check_no_token(request)
    return identity


def _replace_headers(request: Request, fields: dict[str, str]) -> None:
    """Replaces the request's headers, which the policy does not sign, with the form's fields."""
    request.headers = {
        it: request.headers[it] for it in ("host", "origin") if it in request.headers
    }
    for field, text in fields.items():
        name, value = "x-amz-acl" if field == "acl" else field, text.encode().decode("latin-1")
        if _FORM_HEADERS.fullmatch(name) and name not in post_policy.SIGNATURE_FIELDS:
            if not _HEADER.fullmatch(f"{name}\n{value}"):
                raise S3Error("InvalidArgument", f"the field {field!r} is not a valid header")
            request.headers[name] = value


def _enter_view(request: Request) -> None:
    """Applies a session token that redirects buckets, as the Iceberg catalog hands out."""
    if view := _VIEW_TOKEN.fullmatch(request.headers.get("x-amz-security-token", "")):
        del request.headers["x-amz-security-token"]
        if request.bucket and request.bucket in view["buckets"].split(","):
            request.bucket = view["view"]


def _check_no_token(request: Request) -> None:
    if request.headers.pop("x-amz-security-token", "") not in ("", NO_SESSION_TOKEN):
        raise S3Error("InvalidToken", "an access key has no session token: unset AWS_SESSION_TOKEN")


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
        elif is_presigned and is_of_empty_body(name, value):
            # Some SDKs put the checksum of an empty body into a presigned URL. Ignore it.
            continue
        elif request.headers.setdefault(name, value) != value:
            raise S3Error("InvalidArgument", f"{name} differs between the URL and the headers")
