"""The web console's server, which checks the origin and the session of each request."""

from __future__ import annotations

import asyncio
import hmac
import json
from collections.abc import AsyncIterator, Callable
from typing import Any, TypeVar
from urllib.parse import parse_qsl

import structlog

from holdfast.errors import (
    DeadlineExceeded,
    HoldfastError,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unauthenticated,
)
from holdfast_gateways.console import browser
from holdfast_gateways.console.api import ROUTES
from holdfast_gateways.console.api.account import identity
from holdfast_gateways.console.api.call import Arguments
from holdfast_gateways.console.api.volumes import open_upload
from holdfast_gateways.console.backend import Backend
from holdfast_gateways.console.sessions import Session, SessionLimits, Sessions
from holdfast_gateways.console.sign_on import SignOn
from holdfast_gateways.runtime.call_slots import QueuedCallSlots
from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.http_gateway import HttpGateway, Record
from holdfast_gateways.runtime.refusals import Refusal
from holdfast_kvstore.runtime.http import Exchange, Response
from holdfast_kvstore.runtime.waiting import in_thread, on_loop

_BODY_BYTES_MAX = 64 << 10
_PIECE_BYTES = 1 << 20
_UPLOAD_HOURS_MAX = 4
_CALLS_PER_OWNER_MAX = 32
_LOGINS = "(logins)"
"""The owner name under which all requests without a session share one limit on concurrent calls."""
_SIGN_ONS = "(sign-ons)"
"""Sign-ons have a separate limit, so that a slow OIDC issuer cannot block logins with a key."""
_WITHOUT_SESSION = ("POST login", "GET sign-on", "POST sign-on", "POST sign-on/finish")
_DOWNLOAD = "/download/"
_UPLOAD = "POST file/upload"
_STATUSES = {
    "INVALID_ARGUMENT": 400,
    "UNAUTHENTICATED": 401,
    "PERMISSION_DENIED": 403,
    "NOT_FOUND": 404,
    "ALREADY_EXISTS": 409,
    "FAILED_PRECONDITION": 409,
    "RESOURCE_EXHAUSTED": 409,
    "UNIMPLEMENTED": 501,
}
_LOG = structlog.get_logger("gateway")
_Result = TypeVar("_Result")


class Console(HttpGateway):
    """A server of the web console. Its calls include SQL queries, so each gets a thread."""

    name, unknown_operation = "console", "unknown"

    def __init__(
        self,
        config: GatewayConfig,
        limits: SessionLimits | None = None,
        sign_on: SignOn | None = None,
    ) -> None:
        super().__init__(config)
        self.slots = QueuedCallSlots(config.calls_max, 0, _CALLS_PER_OWNER_MAX)
        self._sessions = Sessions(limits or SessionLimits())
        self._backend = Backend(self.upstream, self.clients, self._sessions)
        self._sign_on = sign_on
        self._static = browser.static_files()
        self.running.callback(self._sessions.end_all)

    def sweep(self) -> None:
        """Ends the sessions that have expired, and then runs the gateway's own sweep."""
        self._sessions.sweep()
        super().sweep()

    def common_headers(self) -> dict[str, str]:
        return browser.SECURITY_HEADERS

    def error_response(self, record: Record, error: Exception) -> tuple[str, Response]:
        assert isinstance(error, HoldfastError)
        status = 503 if error.retryable else _STATUSES.get(error.grpc_status, 500)
        return error.code, _json(status, {"code": error.code, "message": error.message})

    async def handle(self, record: Record) -> Response:
        exchange = record.exchange
        if exchange.method in ("GET", "HEAD") and exchange.path in self._static:
            record.operation, (kind, body) = "static", self._static[exchange.path]
            return Response(200, {"Content-Type": kind}, body)
        operation = record.operation = _operation_of(exchange)
        session = self._sessions.find(browser.session_id(exchange))
        record.tenant = session.tenant if session else ""
        record.is_timed = operation not in ("download", _UPLOAD)
        if operation == "unknown":
            raise NotFound("the console has no such page")
        if (error := _refusal(exchange, operation, session)) is not None:
            self._report(exchange, operation, session, error)
            raise error
        if operation == "POST login":
            return await self._log_in(record, session)
        if session is None or operation in _WITHOUT_SESSION:
            return await self._serve_sign_on(record, session)
        if operation == "download":
            return await self._download(record, session)
        self._sessions.touch(session)
        if operation == _UPLOAD:
            return await self._upload(record, session)
        arguments = await _arguments(record)
        if operation == "POST logout":
            await _in_thread(lambda: self._sessions.end(session))
            return _json(200, {}, browser.session_cookie(exchange, ""))
        _, function = ROUTES[operation]

        def run() -> Response:
            with self._backend.call(session, arguments) as call:
                return _json(200, function(call))

        await self.admit(record.held, session.tenant)
        return await _in_thread(run)

    def _report(
        self, exchange: Exchange, operation: str, session: Session | None, error: HoldfastError
    ) -> None:
        """Audits a request that the console itself refused. The cluster audits its own refusals."""
        refusal = Refusal(exchange.host, action=operation, reason=error.message)
        if session is not None:
            key_id = (session.access_key or {}).get("id", "")
            is_known = bool(session.tenant) and isinstance(error, PermissionDenied)
            refusal = refusal._replace(
                tenant=session.tenant, key_id=key_id, is_authenticated=is_known
            )
        self.refusals.add(refusal)

    async def _log_in(self, record: Record, previous: Session | None) -> Response:
        exchange, arguments = record.exchange, await _arguments(record)
        await self.admit(record.held, _LOGINS)
        try:
            session = await _in_thread(lambda: self._backend.log_in(arguments))
        except InvalidArgument:
            malformed = Unauthenticated("the key or the tenant's name is malformed")
            self._report(exchange, "POST login", None, malformed)
            raise
        return await self._enter(exchange, session, previous)

    async def _serve_sign_on(self, record: Record, previous: Session | None) -> Response:
        sign_on, arguments = self._sign_on, await _arguments(record)
        if record.operation == "GET sign-on":
            return _json(200, sign_on and {"role": sign_on.config.role})
        if sign_on is None:
            raise NotFound("this console has no single sign-on: see its option --oidc-issuer")
        await self.admit(record.held, _SIGN_ONS)
        if record.operation == "POST sign-on":
            return _json(200, await on_loop(lambda: sign_on.begin(arguments)))
        try:
            token = await on_loop(lambda: sign_on.finish(arguments))
        except Unauthenticated as error:
            self._report(record.exchange, record.operation, None, error)
            raise
        key = await on_loop(lambda: self.token_exchange.assume_role(arguments.text("role"), token))
        session = await _in_thread(lambda: self._backend.log_in(Arguments({"key": key.token})))
        return await self._enter(record.exchange, session, previous)

    async def _enter(
        self, exchange: Exchange, session: Session, previous: Session | None
    ) -> Response:
        if previous is not None:
            await _in_thread(lambda: self._sessions.end(previous))
        _LOG.info("logged in", role=session.role.value, tenant=session.tenant, peer=exchange.peer)
        body = identity(session) | {"csrf_token": session.csrf_token}
        return _json(200, body, browser.session_cookie(exchange, session.id))

    async def _download(self, record: Record, session: Session) -> Response:
        link = self._sessions.use_link(session, record.exchange.path.removeprefix(_DOWNLOAD))

        def open_file() -> Any:
            call = record.held.enter_context(self._backend.call(session, Arguments({})))
            volume = call.cluster.volume(link["volume"])
            return record.held.enter_context(volume.open(link["path"], "rb"))

        async def pieces() -> AsyncIterator[bytes]:
            while piece := await on_loop(lambda: file.read(_PIECE_BYTES)):
                self._keep_alive(session)
                yield piece

        await self.admit(record.held, session.tenant)
        file = await on_loop(open_file)
        return Response(200, browser.download_headers(link["path"], file.entry.size), pieces())

    async def _upload(self, record: Record, session: Session) -> Response:
        """Stores the request's body as a file, which appears only if the whole upload succeeds."""
        exchange = record.exchange
        if (size := exchange.headers.get("content-length")) is None:
            raise InvalidArgument("an upload needs the header Content-Length")
        arguments = Arguments(dict(parse_qsl(exchange.query), size=size))

        def open_file() -> Any:
            return open_upload(record.held.enter_context(self._backend.call(session, arguments)))

        await self.admit(record.held, session.tenant)
        file = await on_loop(open_file)
        record.held.push_async_callback(on_loop, file.discard)
        try:
            async with asyncio.timeout(3600 * _UPLOAD_HOURS_MAX):
                while pieces := await exchange.read():
                    self._keep_alive(session)
                    await on_loop(lambda: file.writelines(pieces))
        except TimeoutError:
            raise DeadlineExceeded(f"the upload took over {_UPLOAD_HOURS_MAX} hours") from None
        await on_loop(file.close)
        return _json(200, {})

    def _keep_alive(self, session: Session) -> None:
        """Keeps a session alive during a transfer. Raises Unauthenticated if it has ended."""
        if self._sessions.find(session.id) is None:
            raise Unauthenticated("the session has ended")
        self._sessions.touch(session)


async def _in_thread(function: Callable[[], _Result]) -> _Result:
    return await on_loop(lambda: in_thread(function))


def _operation_of(exchange: Exchange) -> str:
    """Returns the request's operation, from a fixed set of names that also label metrics."""
    if exchange.method == "GET" and exchange.path.startswith(_DOWNLOAD):
        return "download"
    name = f"{exchange.method} {exchange.path.removeprefix('/api/')}"
    return name if name in ROUTES or name in (*_WITHOUT_SESSION, "POST logout") else "unknown"


def _refusal(exchange: Exchange, operation: str, session: Session | None) -> HoldfastError | None:
    """Returns the error that refuses the request, or None. Only logins need no session."""
    if not browser.is_own_origin(exchange):
        return PermissionDenied("the console does not take requests from other sites")
    if operation in _WITHOUT_SESSION:
        return None
    if session is None:
        return Unauthenticated("your session has ended: log in again")
    if operation == "download":
        return None
    # Reads need the CSRF token too. The cookie is not enough, because the browser also sends it to
    # servers on other ports of this host.
    token = exchange.headers.get(browser.CSRF_HEADER, "")
    if not hmac.compare_digest(token.encode(), session.csrf_token.encode()):
        return Unauthenticated("the request lacks its session's CSRF token: log in again")
    if operation in ROUTES and session.role not in ROUTES[operation][0]:
        return PermissionDenied("this page is not for the kind of key that you logged in with")
    return None


async def _arguments(record: Record) -> Arguments:
    exchange = record.exchange
    if exchange.method == "GET":
        return Arguments(dict(parse_qsl(exchange.query)))
    # Requiring JSON stops CSRF: forms cannot send it, and foreign scripts need a CORS preflight.
    if exchange.headers.get("content-type", "").partition(";")[0].strip() != "application/json":
        raise InvalidArgument("the request's Content-Type must be application/json")
    body = await record.body(_BODY_BYTES_MAX)
    try:
        values = json.loads(body)
    except (ValueError, RecursionError):
        values = None
    if not isinstance(values, dict):
        raise InvalidArgument("the request is not a JSON object")
    return Arguments(values)


def _json(status: int, value: object, headers: dict[str, str] | None = None) -> Response:
    body = json.dumps(value, separators=(",", ":")).encode()
    return Response(status, {"Content-Type": "application/json", **(headers or {})}, body)
