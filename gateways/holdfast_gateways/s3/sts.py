"""`AssumeRoleWithWebIdentity` of AWS STS, with which unmodified SDKs get the key of a role."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime
from urllib.parse import parse_qsl

from holdfast import TokenExchange, errors
from holdfast_gateways.runtime.http_gateway import Record
from holdfast_gateways.s3.protocol.request import Request
from holdfast_gateways.s3.protocol.xml_writer import element, fields
from holdfast_kvstore.objects.access import NO_SESSION_TOKEN
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.runtime.http import Response
from holdfast_kvstore.runtime.waiting import on_loop
from holdfast_kvstore.security.roles import split_role

OPERATION = "AssumeRoleWithWebIdentity"
_BODY_BYTES_MAX = 64 << 10
_REQUIRED = ("RoleArn", "WebIdentityToken")
_OPTIONAL = ("Action", "Version", "RoleSessionName", "DurationSeconds")
_BY_REASON = {
    Reason.ISSUER_DOWN: "IDPCommunicationError",
    Reason.TOKEN_EXPIRED: "ExpiredTokenException",
    Reason.TOKEN_INVALID: "InvalidIdentityToken",
}
_BY_CLASS: tuple[tuple[type[errors.HoldfastError], int, str], ...] = (
    (errors.Unsupported, 400, "InvalidAction"),
    (errors.InvalidArgument, 400, "ValidationError"),
    (errors.Unauthenticated, 403, "AccessDenied"),
    (errors.PermissionDenied, 403, "AccessDenied"),
    (errors.QuotaExceeded, 400, "LimitExceeded"),
    (errors.Busy, 400, "Throttling"),
    (errors.Internal, 500, "InternalFailure"),
)


def is_sts(request: Request) -> bool:
    """Returns whether a request is for STS. S3 has no POST without a bucket."""
    return not request.bucket and (request.method == "POST" or "Action" in request.query)


async def read_parameters(record: Record, request: Request, wait_s: float) -> dict[str, str]:
    """Returns the parameters of the URL and the form. Raises InvalidArgument."""
    try:
        body = await asyncio.wait_for(record.body(_BODY_BYTES_MAX), wait_s)
    except TimeoutError:
        raise errors.InvalidArgument(f"the request took more than {wait_s:g} s") from None
    pairs = (*request.query.items(), *parse_qsl(body.decode(errors="replace")))
    values = {name: value for name, value in pairs if value}
    if values.get("Action") != OPERATION:
        raise errors.Unsupported(f"the only action of STS that Holdfast serves is {OPERATION}")
    # Ignoring a session policy would give a key more rights than its caller has asked for.
    if unknown := values.keys() - {*_REQUIRED, *_OPTIONAL}:
        raise errors.InvalidArgument(f"Holdfast does not support the parameter {min(unknown):.40}")
    if missing := _REQUIRED - values.keys():
        raise errors.InvalidArgument(f"the parameter {min(missing)} is missing")
    seconds = values.get("DurationSeconds", "1")
    if not (seconds.isdecimal() and len(seconds) < 10 and int(seconds)):
        raise errors.InvalidArgument("DurationSeconds must be a whole number above 0")
    return values


async def assume_role(exchange: TokenExchange, record: Record, values: dict[str, str]) -> Response:
    """Returns the response with a new key."""
    role, token = values["RoleArn"], values["WebIdentityToken"]
    name, seconds = values.get("RoleSessionName", ""), int(values.get("DurationSeconds", 0))
    key = await on_loop(
        lambda: exchange.assume_role(role, token, lifetime=seconds or None, session_name=name)
    )
    record.tenant, _ = split_role(role)
    credentials = fields(
        AccessKeyId=key.id,
        SecretAccessKey=key.secret,
        SessionToken=NO_SESSION_TOKEN,
        Expiration=f"{datetime.fromtimestamp(key.expires_at_ms // 1000, UTC):%Y-%m-%dT%H:%M:%SZ}",
    )
    arn = f"arn:aws:sts::{record.tenant}:assumed-role/{key.role}/{name}"
    result = element(
        f"{OPERATION}Result",
        element("Credentials", credentials),
        element("AssumedRoleUser", fields(Arn=arn, AssumedRoleId=f"{key.id}:{name}")),
        fields(SubjectFromWebIdentityToken=key.subject),
    )
    return _document(200, f"{OPERATION}Response", result + element("ResponseMetadata", _id(record)))


def error_response(record: Record, error: errors.HoldfastError) -> tuple[str, Response]:
    """Returns the name of an error in STS, and its response."""
    matching = (row[1:] for row in _BY_CLASS if issubclass(type(error), row[0]))
    status, code = next(matching, (503, "ServiceUnavailable"))
    if error.reason in _BY_REASON:
        status, code = 400, _BY_REASON[error.reason]
    content = fields(
        Type="Sender" if status < 500 else "Receiver", Code=code, Message=error.message
    )
    return code, _document(status, "ErrorResponse", element("Error", content) + _id(record))


def _id(record: Record) -> str:
    return fields(RequestId=record.headers["x-amz-request-id"])


def _document(status: int, root: str, content: str) -> Response:
    text = f'<{root} xmlns="https://sts.amazonaws.com/doc/2011-06-15/">{content}</{root}>'
    headers = {"Content-Type": "text/xml", "Cache-Control": "no-store"}
    return Response(status, headers, text.encode(errors="replace"))
