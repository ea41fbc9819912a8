"""Canned public ACLs, and what they permit to unsigned requests.

They exist only on a gateway that has an anonymous key. Unsigned requests use that key, so the
cluster still applies the key's restrictions, and audits the requests.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable

from holdfast import ObjectInfo
from holdfast.errors import NotFound
from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.protocol.errors import S3Error, not_implemented
from holdfast_kvstore.objects.s3_attributes import ACL
from holdfast_kvstore.runtime.http import Response

PRIVATE = ("private", "bucket-owner-full-control", "bucket-owner-read")
PUBLIC = {"public-read": ("READ",), "public-read-write": ("READ", "WRITE")}
"""The permissions that each public ACL grants to everyone."""
_ON_OBJECTS = ("GetObject", "HeadObject")
_ON_BUCKETS = {
    "HeadBucket": "READ",
    "ListObjects": "READ",
    "ListObjectsV2": "READ",
    "PutObject": "WRITE",
    "PostObject": "WRITE",
    "DeleteObject": "WRITE",
}


def requested(call: Call) -> str:
    """Returns the public ACL that a request asks for, or "" for a private one."""
    name = call.headers.get("x-amz-acl", "").lower()
    if name not in PUBLIC:
        return ""
    if not call.config.anonymous_key:
        raise not_implemented(f"x-amz-acl: {name} on a gateway without --anonymous-key")
    return name


def xattrs_for(call: Call) -> dict[str, bytes]:
    """Returns the extended attributes that give the request's object the ACL that it asks for."""
    return {ACL: _bound(call, name)} if (name := requested(call)) else {}


def acl_of(call: Call, info: ObjectInfo) -> str:
    """Returns the public ACL of the request's object, or "" if the object is private."""
    return next((name for name in PUBLIC if info.xattrs.get(ACL) == _bound(call, name)), "")


def _bound(call: Call, name: str) -> bytes:
    """Returns the stored form of the ACL `name`. It includes a hash of the bucket and key, so the
    ACL does not apply to a copied, renamed or cloned object."""
    return f"{name} {hashlib.sha256(f'{call.bucket}/{call.key}'.encode()).hexdigest()}".encode()


def require_readable(call: Call, info: ObjectInfo) -> None:
    """Raises AccessDenied if the request is unsigned, and this version of its object is private."""
    if call.is_anonymous and not acl_of(call, info):
        raise _denied()


async def serve_unsigned(
    call: Call, operation: str, handler: Callable[[Call], Awaitable[Response]]
) -> Response:
    """Serves an unsigned request if the public ACLs permit it, or raises AccessDenied."""
    if operation not in (*_ON_OBJECTS, *_ON_BUCKETS) or "versionId" in call.query:
        raise _denied()
    granted = PUBLIC.get(await call.get_property(ACL), ())
    if operation in _ON_BUCKETS and _ON_BUCKETS[operation] not in granted:
        raise _denied()
    try:
        return await handler(call)
    except NotFound:
        if granted:
            raise
        raise _denied() from None  # Hide missing keys from those who may not list.


def _denied() -> S3Error:
    return S3Error("AccessDenied", "this is not public: sign the request with an access key")
