"""The S3 gateway: authenticates each request, and routes it to its operation."""

from __future__ import annotations

import contextlib
import itertools
import os
from dataclasses import replace

from holdfast import on_behalf_of
from holdfast.errors import HoldfastError, Unauthenticated
from holdfast_gateways.runtime.http_gateway import HttpGateway, Record
from holdfast_gateways.runtime.refusals import Refusal
from holdfast_gateways.s3 import sts
from holdfast_gateways.s3.auth.authenticator import Identity, authenticate, authenticate_form
from holdfast_gateways.s3.auth.public_access import serve_unsigned
from holdfast_gateways.s3.call import Call
from holdfast_gateways.s3.config import S3Config
from holdfast_gateways.s3.operations import OPERATIONS, cors
from holdfast_gateways.s3.payload.form import is_form
from holdfast_gateways.s3.protocol.errors import S3Error, translate
from holdfast_gateways.s3.protocol.request import Request, bucket_of_host
from holdfast_gateways.s3.routing import Router
from holdfast_kvstore.objects.access import KEY_ID
from holdfast_kvstore.runtime.http import Exchange, Response

_REQUEST_ID = "x-amz-request-id"
_EXCHANGES = "(sts)"
"""The tenant name under which STS requests take call slots, as they have no access key yet."""


class S3Gateway(HttpGateway):
    """A server of the S3 API. Content is read only after its sender is authenticated."""

    name = "s3"
    protocol_errors = (S3Error,)

    def __init__(self, config: S3Config) -> None:
        upstream = replace(config.gateway.upstream, token=config.token)
        super().__init__(replace(config.gateway, upstream=upstream), config.connections_max)
        self._s3 = config
        self._router = Router(OPERATIONS)
        self._ids = itertools.count(int.from_bytes(os.urandom(7)))

    def listen(self) -> str:
        self.keys.check()
        return super().listen()

    def common_headers(self) -> dict[str, str]:
        return {_REQUEST_ID: f"{next(self._ids):016X}"}

    def is_health_check(self, exchange: Exchange) -> bool:
        """Returns whether the request is a health check. On a bucket's own host name it never is,
        because the same path names an object there."""
        host = exchange.headers.get("host", "")
        return super().is_health_check(exchange) and not bucket_of_host(host, self._s3.domains)

    async def handle(self, record: Record) -> Response:
        request, identity = Request(record.exchange, self._s3.domains), None
        if sts.is_sts(request):
            record.operation = sts.OPERATION
            values = await sts.read_parameters(record, request, self._s3.gateway.stall_s)
            await self.admit(record.held, _EXCHANGES)
            return await sts.assume_role(self.token_exchange, record, values)
        try:
            if request.method == "OPTIONS":
                return await self._preflight(record, request)
            identity = await self._authenticate(request)
            record.tenant = identity.key.tenant
            return await self._run(record, request, identity)
        except (S3Error, Unauthenticated) as error:
            if isinstance(error, Unauthenticated) and identity is not None:
                self.keys.forget(identity.key.id)
            elif refusal := _refusal_of(request, identity, error):
                self.refusals.add(refusal)
            raise

    def error_response(self, record: Record, error: Exception) -> tuple[str, Response]:
        if record.operation == sts.OPERATION and isinstance(error, HoldfastError):
            return sts.error_response(record, error)
        found = translate(error) if isinstance(error, HoldfastError) else error
        assert isinstance(found, S3Error)
        subjects: dict[str, str | None] = {}
        with contextlib.suppress(S3Error):  # Parsing the request fails again if it is malformed.
            subjects = _subjects_of(Request(record.exchange, self._s3.domains))
        request_id = record.headers[_REQUEST_ID]
        return found.code, found.response(record.exchange.path, request_id, subjects)

    async def _authenticate(self, request: Request) -> Identity:
        anonymous_key, wait_s = self._s3.anonymous_key, self._s3.gateway.stall_s
        is_for_bucket = request.bucket and not (request.key or request.query)
        if request.method == "POST" and is_for_bucket and is_form(request.exchange):
            return await authenticate_form(request, self.keys, anonymous_key, wait_s)
        return await authenticate(request, request.method, self.keys, anonymous_key)

    async def _run(self, record: Record, request: Request, identity: Identity) -> Response:
        operation = self._router.find(request)
        record.operation = operation.name
        call = await self._admitted(record, request, identity)
        if "origin" in request.headers:
            record.headers |= await cors.enforce(call)
        operation.check(request)
        for name in ("x-amz-expected-bucket-owner", "x-amz-source-expected-bucket-owner"):
            if request.headers.get(name, call.tenant) != call.tenant:
                raise S3Error("AccessDenied", f"{name} is not the tenant of the access key")
        if call.is_anonymous:
            return await serve_unsigned(call, operation.name, operation.handler)
        if call.hops:
            record.held.enter_context(on_behalf_of(record.exchange.host, hops=call.hops))
        return await operation.handler(call)

    async def _preflight(self, record: Record, request: Request) -> Response:
        """Answers a CORS preflight. The bucket's rules can be checked only for a presigned URL,
        because nothing else identifies the tenant."""
        record.operation = "Preflight"
        preflight, identity = cors.Preflight.of(request), None
        with contextlib.suppress(S3Error, Unauthenticated):
            identity = await authenticate(request, preflight.method, self.keys)
        if identity is None:
            return preflight.deferred()
        return await preflight.decided(await self._admitted(record, request, identity))

    async def _admitted(self, record: Record, request: Request, identity: Identity) -> Call:
        await self.admit(record.held, identity.key.tenant)
        client = await self.clients.enter(record.held, "", identity.key.token)
        return Call(request, identity, client, record.held, self._s3)


def _subjects_of(request: Request) -> dict[str, str | None]:
    """Returns the request's bucket, key and other subjects, by their names in S3 errors."""
    conditions = (it for it in ("If-Match", "If-None-Match") if it.lower() in request.headers)
    return {
        "AWSAccessKeyId": _claimed_key_id(request) or None,
        "BucketName": request.bucket,
        "Condition": next(conditions, None),
        "Key": request.key,
        "Method": request.method,
        "ResourceType": "OBJECT" if request.key else "BUCKET" if request.bucket else "SERVICE",
        "UploadId": request.query.get("uploadId"),
        "VersionId": request.query.get("versionId"),
    }


def _claimed_key_id(request: Request) -> str:
    credential = request.headers.get("authorization") or request.query.get(
        "X-Amz-Credential", request.query.get("AWSAccessKeyId", "")
    )
    if request.form is not None:
        fields = request.form.fields
        credential = fields.get("x-amz-credential", fields.get("awsaccesskeyid", ""))
    return found[0] if (found := KEY_ID.search(credential)) else ""


def _refusal_of(request: Request, identity: Identity | None, error: Exception) -> Refusal | None:
    """Returns the audit record of a denial. It omits the message, which may quote headers."""
    if isinstance(error, S3Error) and error.status != 403 and (identity or error.status >= 500):
        return None
    return Refusal(
        address=request.exchange.host,
        key_id=identity.key.id if identity else _claimed_key_id(request),
        is_authenticated=identity is not None and not identity.is_anonymous,
        action=request.method,
        reason=error.code if isinstance(error, S3Error) else "InvalidAccessKeyId",
        volume=request.bucket,
        path=request.key,
    )
