"""Describes, for the audit log, a request that the gateway has denied without the cluster."""

from __future__ import annotations

from holdfast.errors import Unauthenticated
from holdfast_gateways.runtime.refusals import Refusal
from holdfast_gateways.s3.auth.authenticator import Identity
from holdfast_gateways.s3.protocol.errors import S3Error
from holdfast_gateways.s3.protocol.request import Request
from holdfast_kvstore.objects.access import KEY_ID


def refusal_of(request: Request, identity: Identity | None, error: Exception) -> Refusal | None:
    """Returns None unless `error` is such a denial. Messages are left out: they quote headers."""
    if isinstance(error, S3Error) and (
        error.status == 403 or (not identity and error.status < 500)
    ):
        reason = error.code
    elif isinstance(error, Unauthenticated) and identity is None:
        reason = "InvalidAccessKeyId"
    else:
        return None
    return Refusal(
        address=request.exchange.host,
        key_id=identity.key.id if identity else _claimed_key_id(request),
        is_authenticated=identity is not None and not identity.is_anonymous,
        action=request.method,
        reason=reason,
        volume=request.bucket,
        path=request.key,
    )


def _claimed_key_id(request: Request) -> str:
    credential = request.headers.get("authorization") or request.query.get(
        "X-Amz-Credential", request.query.get("AWSAccessKeyId", "")
    )
    found = KEY_ID.search(credential)
    return found[0] if found else ""
