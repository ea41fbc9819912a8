"""The member's gRPC server. It listens on a private socket, to which `relay` passes connections."""

from __future__ import annotations

import asyncio
import math
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import aclosing
from typing import Any, NoReturn

import grpc
import grpc.aio
import msgpack
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from holdfast_kvstore.errors import HoldfastError, Unavailable
from holdfast_kvstore.metadata.frames import FRAME_BYTES_MAX, to_short_wire
from holdfast_kvstore.security.reloading import reloading_credentials
from holdfast_metanode.connection import Connection
from holdfast_metanode.server.relay import Relay
from holdfast_metanode.services.calls.dispatcher import Dispatcher, Route
from holdfast_metanode.services.registry import SERVICES

OPTIONS = (
    ("grpc.max_receive_message_length", FRAME_BYTES_MAX),
    ("grpc.max_send_message_length", FRAME_BYTES_MAX),
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    # By default a server closes idle connections that are pinged more often than every 5 minutes.
    # Members of 0.4.0 ping every 10 s.
    ("grpc.http2.min_ping_interval_without_data_ms", 5_000),
)
_HEALTH_INTERVAL_S = 0.2
CAUGHT_UP = "caught-up"
"""The health check that a rolling upgrade polls before it restarts the next member."""


class _Health(health.aio.HealthServicer):  # type: ignore[misc,name-defined,unused-ignore]
    """Answers `CAUGHT_UP` on demand. Anyone may ask, so callers share one check in an interval."""

    def __init__(self, has_caught_up: Callable[[], Awaitable[bool]]) -> None:
        super().__init__()
        self._has_caught_up = has_caught_up
        self._check: asyncio.Future[bool] | None = None
        self._next_check_s = 0.0

    async def Check(self, request: Any, context: Any) -> Any:  # noqa: N802
        if request.service != CAUGHT_UP:
            return await super().Check(request, context)
        if self._check is None or (self._check.done() and time.monotonic() >= self._next_check_s):
            self._check = asyncio.ensure_future(self._has_caught_up())
            self._next_check_s = time.monotonic() + _HEALTH_INTERVAL_S
        has_caught_up = await asyncio.shield(self._check)
        return health_pb2.HealthCheckResponse(status="SERVING" if has_caught_up else "NOT_SERVING")


class GrpcServer(grpc.GenericRpcHandler):  # type: ignore[misc,unused-ignore]
    """Serves the routes over gRPC. `key_pair` returns the PEM key and chain, if TLS is on."""

    def __init__(
        self,
        routes: Mapping[str, Route],
        dispatcher: Dispatcher,
        key_pair: Callable[[], tuple[bytes, bytes]] | None,
        has_caught_up: Callable[[], Awaitable[bool]],
    ) -> None:
        self._dispatcher = dispatcher
        self._handlers = {path: self._handler(route) for path, route in routes.items()}
        self._server = grpc.aio.server(handlers=[self], options=OPTIONS)
        self._health = _Health(has_caught_up)
        health_pb2_grpc.add_HealthServicer_to_server(self._health, self._server)
        names = (*SERVICES, health.SERVICE_NAME, reflection.SERVICE_NAME)
        reflection.enable_server_reflection(names, self._server)
        name = f"holdfast-{os.urandom(16).hex()}"
        self.relay = Relay(name)
        if key_pair is None:
            self._server.add_insecure_port(f"unix-abstract:{name}")
        else:
            self._credentials = reloading_credentials(key_pair)
            self._server.add_secure_port(f"unix-abstract:{name}", self._credentials)

    async def start(self) -> None:
        await self._server.start()

    async def stop(self, grace_s: float) -> None:
        """Lets calls end within `grace_s`, and cancels the rest."""
        await self._server.stop(grace_s)

    async def report_health(self, is_serving: Callable[[], bool]) -> None:
        shown, names = None, health_pb2.HealthCheckResponse
        while True:
            if (status := names.SERVING if is_serving() else names.NOT_SERVING) != shown:
                shown = status
                for name in ("", *SERVICES):
                    await self._health.set(name, status)
            await asyncio.sleep(_HEALTH_INTERVAL_S)

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> Any:
        """Returns the handler of one of this project's methods; gRPC calls it."""
        return self._handlers.get(str(handler_call_details.method))

    def _handler(self, route: Route) -> Any:
        dispatcher = self._dispatcher
        run: Any = dispatcher.receive if route.receives_stream else dispatcher.call

        async def respond(request: Any, context: Any) -> Any:
            try:
                return await run(route, request, self._connection(context))
            except HoldfastError as error:
                await _end_with(context, error)

        async def stream(body: bytes, context: Any) -> AsyncIterator[bytes]:
            try:
                replies = dispatcher.stream(route, body, self._connection(context))
                async with aclosing(replies):
                    async for reply in replies:
                        yield reply
            except HoldfastError as error:
                await _end_with(context, error)

        if route.sends_stream:
            return grpc.unary_stream_rpc_method_handler(stream)
        if route.receives_stream:
            return grpc.stream_unary_rpc_method_handler(respond)
        return grpc.unary_unary_rpc_method_handler(respond)

    def _connection(self, context: Any) -> Connection:
        if (peer := self.relay.peer_of(context.peer())) is None:
            raise Unavailable("the connection was closed, or was not made to the member's port")
        metadata = context.invocation_metadata() or ()
        headers = {str(name): value for name, value in metadata if isinstance(value, str)}
        left_s = context.time_remaining() or math.inf
        return Connection(peer, headers, deadline_s=time.monotonic() + left_s)


async def _end_with(context: Any, error: HoldfastError) -> NoReturn:
    """Ends the call with `error`, so that the caller can raise the same."""
    code, message, details = to_short_wire(error)
    trailers = (("holdfast-code", code), ("holdfast-details-bin", msgpack.packb(details)))
    context.set_trailing_metadata(trailers)
    await context.abort(grpc.StatusCode[error.grpc_status], message)
    raise AssertionError("abort raises")
