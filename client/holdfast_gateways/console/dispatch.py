"""Takes each request through the origin check, its session, admission and error mapping."""

from __future__ import annotations

import asyncio
import hmac
import json
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import Executor
from contextlib import ExitStack, contextmanager
from typing import Any, TypeVar
from urllib.parse import parse_qsl

import structlog

from holdfast import on_behalf_of
from holdfast.errors import (
    Busy,
    HoldfastError,
    Internal,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unauthenticated,
)
from holdfast_gateways.console import browser
from holdfast_gateways.console.api import ROUTES
from holdfast_gateways.console.api.account import identity
from holdfast_gateways.console.api.call import Arguments
from holdfast_gateways.console.backend import Backend
from holdfast_gateways.console.sessions import Session, Sessions
from holdfast_gateways.runtime.metrics import GatewayMetrics, is_fault
from holdfast_gateways.runtime.refusals import Refusal, RefusalReporter
from holdfast_kvstore.runtime.http import Disconnected, Exchange, Response
from holdfast_kvstore.runtime.request_metrics import OK

_BODY_BYTES_MAX = 64 << 10
_PIECE_BYTES = 1 << 20
_CALLS_PER_OWNER_MAX = 32
_LOGINS = "(logins)"
"""The owner of requests that have no session yet."""
_DOWNLOAD = "/download/"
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


class Dispatcher:
    """The HTTP handler. It runs on the server's event loop, and calls the cluster on threads."""

    def __init__(
        self,
        backend: Backend,
        sessions: Sessions,
        threads: Executor,
        calls_max: int,
        metrics: GatewayMetrics,
        refusals: RefusalReporter,
    ) -> None:
        self._refusals = refusals
        self._backend = backend
        self._sessions = sessions
        self._threads = threads
        self._calls_max = calls_max
        self._metrics = metrics
        self._calls: Counter[str] = Counter()
        """Requests in progress, by the owner of their session."""
        self._static = browser.static_files() | {"/-/healthy": ("text/plain", b"ok\n")}

    async def __call__(self, exchange: Exchange) -> None:
        """Responds to one request."""
        if exchange.method in ("GET", "HEAD") and exchange.path in self._static:
            kind, body = self._static[exchange.path]
            await _respond(exchange, Response(200, {"Content-Type": kind}, body))
            return
        operation, started_s = _operation_of(exchange), time.monotonic()
        session = self._sessions.find(browser.session_id(exchange))
        failure: HoldfastError | None = None
        try:
            await self._serve(exchange, operation, session)
        except HoldfastError as error:
            failure = error
        except Disconnected:
            raise
        except Exception:
            _LOG.exception("request failed", operation=operation)
            failure = Internal("internal error in the console: see its log, and report the bug")
        if isinstance(failure, Unauthenticated | PermissionDenied):
            _LOG.warning("denied", operation=operation, peer=exchange.peer, code=failure.code)
        if failure is not None and not exchange.status:
            await _respond(exchange, _error_response(failure))
        self._metrics.observe(
            operation,
            OK if failure is None else failure.code,
            None if operation == "download" else time.monotonic() - started_s,
            is_fault=failure is not None and is_fault(failure),
            tenant="" if session is None else session.tenant,
            received_bytes=exchange.received_bytes,
            sent_bytes=exchange.sent_bytes,
        )
        if failure is not None and exchange.status == 200:
            raise Disconnected  # A download broke off, and the browser must not keep it.

    async def _serve(self, exchange: Exchange, operation: str, session: Session | None) -> None:
        if operation == "unknown":
            raise NotFound("the console has no such page")
        if (error := _refusal(exchange, operation, session)) is not None:
            self._report(exchange, operation, session, error)
            raise error
        if session is None or operation == "POST login":
            await self._log_in(exchange, session)
            return
        if operation == "download":
            await self._download(exchange, session)
            return
        self._sessions.touch(session)
        arguments = await _arguments(exchange)
        if operation == "POST logout":
            await self._run(exchange, lambda: self._sessions.end(session))
            await _respond(exchange, _json(200, {}, browser.session_cookie(exchange, "")))
            return
        _, function = ROUTES[operation]

        def run() -> Response:
            with self._backend.call(session, arguments) as call:
                return _json(200, function(call))

        with self._admitted(session.tenant):  # A response takes memory until it has been sent.
            await _respond(exchange, await self._run(exchange, run))

    def _report(
        self, exchange: Exchange, operation: str, session: Session | None, error: HoldfastError
    ) -> None:
        """Audits what the console refuses by itself. The cluster records all other refusals."""
        refusal = Refusal(exchange.host, action=operation, reason=error.message)
        if session is not None:
            key_id = (session.access_key or {}).get("id", "")
            is_known = bool(session.tenant) and isinstance(error, PermissionDenied)
            refusal = refusal._replace(
                tenant=session.tenant, key_id=key_id, is_authenticated=is_known
            )
        self._refusals.add(refusal)

    async def _log_in(self, exchange: Exchange, previous: Session | None) -> None:
        arguments = await _arguments(exchange)
        with self._admitted(_LOGINS):
            try:
                session = await self._run(exchange, lambda: self._backend.log_in(arguments))
            except InvalidArgument:
                malformed = Unauthenticated("the key or the tenant's name is malformed")
                self._report(exchange, "POST login", None, malformed)
                raise
        if previous is not None:
            await self._run(exchange, lambda: self._sessions.end(previous))
        _LOG.info("logged in", role=session.role.value, tenant=session.tenant, peer=exchange.peer)
        body = identity(session) | {"csrf_token": session.csrf_token}
        await _respond(exchange, _json(200, body, browser.session_cookie(exchange, session.id)))

    async def _download(self, exchange: Exchange, session: Session) -> None:
        link = self._sessions.use_link(session, exchange.path.removeprefix(_DOWNLOAD))
        resources = ExitStack()

        def open_file() -> Any:
            call = resources.enter_context(self._backend.call(session, Arguments({})))
            volume = call.cluster.volume(link["volume"])
            return resources.enter_context(volume.open(link["path"], "rb"))

        async def pieces() -> AsyncIterator[bytes]:
            while piece := await self._run(exchange, lambda: file.read(_PIECE_BYTES)):
                if self._sessions.find(session.id) is None:
                    raise Unauthenticated("the session has ended")
                self._sessions.touch(session)
                yield piece

        with self._admitted(session.tenant):
            try:
                file = await self._run(exchange, open_file)
                headers = browser.download_headers(link["path"], file.entry.size)
                await _respond(exchange, Response(200, headers, pieces()))
            except Unauthenticated:
                self._sessions.end(session)
                raise
            finally:
                self._threads.submit(resources.close)

    @contextmanager
    def _admitted(self, owner: str) -> Iterator[None]:
        if self._calls.total() >= self._calls_max or self._calls[owner] >= _CALLS_PER_OWNER_MAX:
            raise Busy("the console has too many requests in progress: try again")
        self._calls += Counter([owner])
        try:
            yield
        finally:
            self._calls -= Counter([owner])

    async def _run(self, exchange: Exchange, function: Callable[[], _Result]) -> _Result:
        def for_client() -> _Result:
            with on_behalf_of(exchange.host):
                return function()

        return await asyncio.get_running_loop().run_in_executor(self._threads, for_client)


def _operation_of(exchange: Exchange) -> str:
    """Returns one of a fixed set of names, which also serves as a label of metrics."""
    if exchange.method == "GET" and exchange.path.startswith(_DOWNLOAD):
        return "download"
    name = f"{exchange.method} {exchange.path.removeprefix('/api/')}"
    return name if name in ROUTES or name in ("POST login", "POST logout") else "unknown"


def _refusal(exchange: Exchange, operation: str, session: Session | None) -> HoldfastError | None:
    """Returns why the request may not proceed. Only a login proceeds without a session."""
    if not browser.is_own_origin(exchange):
        return PermissionDenied("the console does not take requests from other sites")
    if operation == "POST login":
        return None
    if session is None:
        return Unauthenticated("your session has ended: log in again")
    if operation == "download":
        return None
    # Reads need the token too: a server on another port of this host also gets the cookie.
    token = exchange.headers.get(browser.CSRF_HEADER, "")
    if not hmac.compare_digest(token.encode(), session.csrf_token.encode()):
        return Unauthenticated("the request lacks its session's CSRF token: log in again")
    if operation in ROUTES and session.role not in ROUTES[operation][0]:
        return PermissionDenied("this page is not for the kind of key that you logged in with")
    return None


async def _arguments(exchange: Exchange) -> Arguments:
    if exchange.method == "GET":
        return Arguments(dict(parse_qsl(exchange.query)))
    # A form cannot send this type, and a script of another origin would need permission first.
    if exchange.headers.get("content-type", "").partition(";")[0].strip() != "application/json":
        raise InvalidArgument("the request's Content-Type must be application/json")
    body = await exchange.read_all(_BODY_BYTES_MAX)
    if body is None:
        raise InvalidArgument(f"the request is larger than {_BODY_BYTES_MAX} bytes")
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


def _error_response(error: HoldfastError) -> Response:
    status = 503 if error.retryable else _STATUSES.get(error.grpc_status, 500)
    return _json(status, {"code": error.code, "message": error.message})


async def _respond(exchange: Exchange, response: Response) -> None:
    response.headers = browser.SECURITY_HEADERS | response.headers
    await exchange.respond(response)
