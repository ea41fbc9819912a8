"""The base of HTTP gateways: it handles audit context, admission, errors and metrics."""

from __future__ import annotations

import time
from abc import abstractmethod
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass, field
from functools import cached_property
from typing import ClassVar

import structlog

from holdfast import TokenExchange, on_behalf_of
from holdfast.errors import HoldfastError, Internal, InvalidArgument
from holdfast_gateways.runtime.call_slots import QueuedCallSlots
from holdfast_gateways.runtime.config import GatewayConfig
from holdfast_gateways.runtime.gateway import ADMISSION_S, Gateway
from holdfast_gateways.runtime.key_lookup import KeyLookup
from holdfast_gateways.runtime.metrics import is_fault
from holdfast_kvstore.runtime.http import Disconnected, Exchange, HttpServer, Response
from holdfast_kvstore.runtime.request_metrics import OK

_LOG = structlog.get_logger("gateway")


@dataclass(slots=True)
class Record:
    """What is known of one request so far. The gateway's protocol fills it in."""

    exchange: Exchange
    headers: dict[str, str]
    """The headers to add to the response, whether it is a success or an error."""
    operation: str
    """The operation's name. It must be one of a fixed set, because it labels metrics."""
    tenant: str = ""
    """Empty until the caller is authenticated."""
    code: str = OK
    """The outcome for metrics: "ok", or the protocol's name of the error."""
    is_fault: bool = False
    is_timed: bool = True
    """False if the caller decides how long the request lasts, so its duration is not recorded."""
    held: AsyncExitStack = field(default_factory=AsyncExitStack)
    """The request's resources, released once the response is sent or the request has failed."""

    async def body(self, bytes_max: int) -> bytes:
        """Returns the whole body. Raises InvalidArgument for a longer one."""
        if (body := await self.exchange.read_all(bytes_max)) is None:
            raise InvalidArgument(f"the request is larger than {bytes_max} bytes")
        return body


class HttpGateway(Gateway):
    """An HTTP gateway. A subclass supplies `handle` and `error_response`, run on one loop."""

    unknown_operation: ClassVar[str] = "Unknown"
    protocol_errors: ClassVar[tuple[type[Exception], ...]] = ()
    """The exception types that `handle` raises on purpose, besides the cluster's errors."""

    def __init__(self, config: GatewayConfig, connections_max: int = 1024) -> None:
        super().__init__(config, connections_max)
        self.slots = QueuedCallSlots(config.calls_max, ADMISSION_S)
        self._server = HttpServer(config.listener, self._dispatch, self.limits)

    @abstractmethod
    async def handle(self, record: Record) -> Response:
        """Parses, authenticates and runs a request. It must call `admit` before any costly work."""

    @abstractmethod
    def error_response(self, record: Record, error: Exception) -> tuple[str, Response]:
        """Returns the protocol's name of an error, and its response."""

    def common_headers(self) -> dict[str, str]:
        """Returns the headers that a response has unless it sets them itself."""
        return {}

    def is_health_check(self, exchange: Exchange) -> bool:
        """Returns whether the request is a health check, which bypasses `handle`."""
        return exchange.path == "/-/healthy"

    @cached_property
    def keys(self) -> KeyLookup:
        """The secrets of access keys, for a protocol whose requests are signed."""
        return KeyLookup(self.connect_as_gateway(self.upstream.metadata_s))

    @cached_property
    def token_exchange(self) -> TokenExchange:
        upstream = self.upstream
        exchange = TokenExchange(
            upstream.address,
            tls=upstream.tls,
            deadline_s=upstream.metadata_s,
            protocol=upstream.protocol,
            gateway_token=upstream.token,
        )
        return self.running.enter_context(closing(exchange))

    def listen(self) -> str:
        return self.run_server(self._server)

    async def admit(self, held: AsyncExitStack, owner: str) -> None:
        """Takes one of the owner's slots until `held` is closed. Raises Busy."""
        await self.slots.take(owner)
        held.callback(self.slots.give_back, owner)

    async def _dispatch(self, exchange: Exchange) -> None:
        record = Record(exchange, self.common_headers(), self.unknown_operation)
        started_s = time.monotonic()
        try:
            with on_behalf_of(exchange.host):
                async with record.held:
                    if self.is_health_check(exchange):
                        record.operation = "Health"
                        response = Response(200, {"Content-Type": "text/plain"}, b"ok\n")
                    else:
                        response = await self.handle(record)
                    await _respond(record, response)
        except Disconnected:
            record.code = "Disconnected"
            raise
        except Exception as error:
            await self._fail(record, error)
        finally:
            self.metrics.observe(
                record.operation,
                record.code,
                time.monotonic() - started_s if record.is_timed else None,
                is_fault=record.is_fault,
                tenant=record.tenant,
                received_bytes=exchange.received_bytes,
                sent_bytes=exchange.sent_bytes,
            )

    async def _fail(self, record: Record, error: Exception) -> None:
        exchange = record.exchange
        about = {"operation": record.operation, "peer": exchange.peer}
        if request_id := record.headers.get("x-amz-request-id"):
            about["request_id"] = request_id
        if is_unexpected := not isinstance(error, (HoldfastError, *self.protocol_errors)):
            _LOG.error("request failed", **about, exc_info=error)
            error = Internal("internal error in the gateway: see its log, and report the bug")
        record.code, response = self.error_response(record, error)
        record.is_fault = is_fault(error)
        if response.status in (401, 403):
            _LOG.warning("denied", **about, code=record.code)
        elif (response.status == 500 or exchange.status) and not is_unexpected:
            _LOG.error("request failed", **about, reason=str(error))
        if exchange.status:  # The response has begun, so a truncated body must signal the error.
            raise Disconnected from None
        await _respond(record, response)


async def _respond(record: Record, response: Response) -> None:
    response.headers = record.headers | response.headers
    await record.exchange.respond(response)
