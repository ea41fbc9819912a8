"""The Iceberg catalog: authenticates each request, and runs it in its tenant's worker process."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from urllib.parse import parse_qsl, unquote_plus

from pyiceberg.exceptions import CommitStateUnknownException

from holdfast.errors import ConfigInvalid, InvalidArgument, Unauthenticated, Unsupported
from holdfast_gateways.iceberg import worker
from holdfast_gateways.iceberg.messages import error_body, status_of
from holdfast_gateways.iceberg.operations import OPERATIONS, Json
from holdfast_gateways.runtime.claims import is_well_formed
from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.http_gateway import HttpGateway, Record
from holdfast_gateways.runtime.refusals import Refusal
from holdfast_gateways.runtime.tenant_workers import Caller, TenantWorkers, has_lost_worker
from holdfast_gateways.tables.corrections import require_sound_pyiceberg
from holdfast_gateways.tables.maintainer import Maintainer, MaintenanceLimits
from holdfast_gateways.tables.topics.job import TopicTables
from holdfast_gateways.tables.topics.registry import AllowedRegistries
from holdfast_kvstore.objects.access import token_of
from holdfast_kvstore.runtime.http import Response

WORKER_MEMORY_BYTES = 4 << 30
_BODY_BYTES_MAX = 4 << 20
_FORM_BYTES_MAX = 4 << 10
_UNAUTHENTICATED = ""
"""The tenant name under which requests are admitted until their real tenant is known."""
_ROUTES = [
    (re.compile(re.sub(r"{(\w+)}", r"(?P<\1>[^/]+)", endpoint)), endpoint)
    for endpoint in OPERATIONS
]
_JSON_HEADERS = {"Content-Type": "application/json", "Cache-Control": "no-store"}


class IcebergGateway(HttpGateway):
    """A catalog that sends its clients to the S3 gateway at `s3_url`."""

    name, unknown_operation = "iceberg", "unknown"

    def __init__(
        self,
        config: GatewayConfig,
        s3_url: str,
        maintenance: MaintenanceLimits | None = None,
        memory_bytes: int = WORKER_MEMORY_BYTES,
        registries: Sequence[str] = (),
    ) -> None:
        self._registries = AllowedRegistries(registries)
        if not re.fullmatch(r"https?://[^/\s@]+/?", s3_url):
            raise ConfigInvalid(
                "pass --s3-url with the S3 gateway's URL, such as https://s3.example.com:7320"
            )
        require_sound_pyiceberg()
        super().__init__(config)
        self._s3_url = s3_url.rstrip("/")
        limits = maintenance or MaintenanceLimits()
        self._maintainer = Maintainer(self.upstream, self.metrics, limits)
        self._workers = TenantWorkers(worker.handle, self.upstream, config, memory_bytes)

    def listen(self) -> str:
        self.run_job(self._maintainer, 10)
        if self.upstream.token is not None:
            self.run_job(TopicTables(self, self._maintainer, self._registries), 10)
        self.run(self._workers.pool.start, self._workers.pool.stop)
        return super().listen()

    def error_response(self, record: Record, error: Exception) -> tuple[str, Response]:
        if has_lost_worker(error) and record.operation == "update_table":
            error = CommitStateUnknownException(str(error))
        status, code = status_of(error)
        if record.operation == "get_token" and status == 401:
            return code, _json(status, {"error": "invalid_client", "error_description": str(error)})
        return code, _json(status, error_body(error))

    async def handle(self, record: Record) -> Response:
        exchange = record.exchange
        target = f"{exchange.method} {exchange.path}"
        if target == "POST /v1/oauth/tokens":
            return await self._get_token(record)
        for pattern, endpoint in _ROUTES:
            if match := pattern.fullmatch(target):
                record.operation = OPERATIONS[endpoint].__name__.removeprefix("_")
                break
        else:
            raise Unsupported(f"the Iceberg catalog has no endpoint {target[:200]}")
        scheme, _, token = exchange.headers.get("authorization", "").partition(" ")
        key = token.strip() if scheme.lower() == "bearer" else ""
        await self._authenticate(record, key)
        await self.admit(record.held, record.tenant)
        body = await record.body(_BODY_BYTES_MAX)
        delegation = exchange.headers.get("x-iceberg-access-delegation")
        facts = {
            "endpoint": endpoint,
            "parts": {name: _decoded(text) for name, text in match.groupdict().items()},
            "query": exchange.query,
            "caller": {
                "s3_url": self._s3_url,
                "wants_key": delegation is None or "vended-credentials" in delegation,
                "user_agent": exchange.headers.get("user-agent", ""),
            },
        }
        call = self._workers.call(Caller(record.tenant, key, exchange.host), facts, body)
        outcome, response = await record.held.enter_async_context(call)
        for table in outcome["committed"]:
            self._maintainer.note(record.tenant, key, tuple(table))
        response.status, record.code = outcome["status"], outcome["code"]
        record.is_fault = outcome["is_fault"]
        response.headers |= _JSON_HEADERS
        return Response(204) if response.status == 204 else response

    async def _get_token(self, record: Record) -> Response:
        """Serves OAuth 2 to clients that log in with `ID:SECRET`. The token is the key itself."""
        record.operation, exchange = "get_token", record.exchange
        form = dict(parse_qsl((await record.body(_FORM_BYTES_MAX)).decode("latin-1")))
        key_id, secret = form.get("client_id", ""), form.get("client_secret", "")
        scheme, _, encoded = exchange.headers.get("authorization", "").partition(" ")
        if scheme.lower() == "basic":
            with suppress(ValueError):
                key_id, _, secret = base64.b64decode(encoded).decode().partition(":")
        key = token_of(key_id, secret) if key_id else secret or form.get("subject_token", "")
        await self._authenticate(record, key)
        kind = "urn:ietf:params:oauth:token-type:access_token"
        return _json(200, {"access_token": key, "token_type": "bearer", "issued_token_type": kind})

    async def _authenticate(self, record: Record, key: str) -> None:
        if not is_well_formed(key):  # The cluster audits all other refusals.
            reason = "the request has no well-formed key"
            self.refusals.add(Refusal(record.exchange.host, action=record.operation, reason=reason))
            raise Unauthenticated(
                f"{reason}: set the catalog's property `token` to a tenant's API key or an access "
                "key's token"
            )
        async with AsyncExitStack() as held:
            await self.admit(held, _UNAUTHENTICATED)
            record.tenant = (await self.clients.enter(held, "", key)).cluster.tenant


def _decoded(text: str) -> str:
    """Decodes a part of a path. Java clients send a space as "+". All clients escape a real "+"."""
    try:
        return unquote_plus(text, errors="strict")
    except UnicodeError:
        raise InvalidArgument("the request's path is not UTF-8") from None


def _json(status: int, value: Json) -> Response:
    return Response(status, {**_JSON_HEADERS}, json.dumps(value, separators=(",", ":")).encode())
