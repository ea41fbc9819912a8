"""The gRPC interceptor that counts and times unary calls."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import Any

import grpc
import grpc.aio

from holdfast_kvstore.request_metrics import OK, RequestMetrics
from holdfast_metanode.services.failures import CODE

_PREFIX = "/holdfast.v1."


class TimingInterceptor(grpc.aio.ServerInterceptor):  # type: ignore[misc,unused-ignore]
    """Must come first, so that it also sees the calls that other interceptors refuse."""

    def __init__(self, metrics: RequestMetrics) -> None:
        self._metrics = metrics

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable[Any]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> Any:
        """Wraps the unary handlers of this project's services; gRPC calls it."""
        handler = await continuation(handler_call_details)
        method = str(handler_call_details.method)
        if handler is None or handler.unary_unary is None or not method.startswith(_PREFIX):
            return handler

        async def timed(request: Any, context: Any) -> Any:
            started_s, code = time.monotonic(), OK
            try:
                return await handler.unary_unary(request, context)
            except BaseException:
                code = dict(context.trailing_metadata() or ()).get(CODE, "cancelled")
                raise
            finally:
                self._metrics.observe(method[len(_PREFIX) :], code, time.monotonic() - started_s)

        return grpc.unary_unary_rpc_method_handler(
            timed, handler.request_deserializer, handler.response_serializer
        )
