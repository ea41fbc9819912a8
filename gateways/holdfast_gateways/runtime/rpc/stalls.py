"""Times out calls whose clients stall, because each occupies a thread and a message's memory."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from threading import Lock
from typing import Any

import grpc
import structlog
from google.protobuf.message import DecodeError

from holdfast.errors import HoldfastError, InvalidArgument
from holdfast_gateways.runtime.call_slots import CallSlots
from holdfast_gateways.runtime.rpc.requests import decompressed
from holdfast_kvstore.security.audit import host_of_peer

_OPEN_CALLS_MAX = 8
"""The most concurrent calls of each service that needs no key. They are divided fairly among client
addresses."""
_OPEN_CALL_WAIT_S = 1.0
_LOG = structlog.get_logger("gateway")


class StallWatch:
    """The calls that are waiting for their callers. Thread-safe."""

    def __init__(self, stall_s: float) -> None:
        self._stall_s = stall_s
        self._lock = Lock()
        self._due_s: dict[grpc.ServicerContext, float] = {}

    @contextmanager
    def waiting(self, context: grpc.ServicerContext) -> Iterator[None]:
        """Marks a wait for the caller, which `cancel_overdue` ends if it takes too long."""
        with self._lock:
            self._due_s[context] = time.monotonic() + self._stall_s
        try:
            yield
        finally:
            with self._lock:
                self._due_s.pop(context, None)

    def cancel_overdue(self) -> None:
        now_s = time.monotonic()
        with self._lock:
            overdue = [context for context, due_s in self._due_s.items() if due_s <= now_s]
            for context in overdue:
                del self._due_s[context]
        for context in overdue:
            _LOG.info("cancelled a stalled call", peer=context.peer(), stall_s=self._stall_s)
            context.cancel()


class StallInterceptor(grpc.ServerInterceptor):
    """Watches every wait for a caller, also in health checks and reflection."""

    def __init__(
        self, watch: StallWatch, message_bytes_max: int = 4 << 20, open_services: Sequence[str] = ()
    ) -> None:
        self._message_bytes_max = message_bytes_max
        self._watch = watch
        self._open_slots = {name: CallSlots(_OPEN_CALLS_MAX) for name in open_services}

    def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Any],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> Any:
        """Wraps a handler so that it reads its requests as a stream, with a timeout for each.

        gRPC would wait without a deadline for the request of a unary handler. A unary request looks
        the same on the wire as a stream of one.
        """
        handler = continuation(handler_call_details)
        if handler is None:
            return None
        behavior = (
            handler.unary_unary
            or handler.unary_stream
            or handler.stream_unary
            or handler.stream_stream
        )
        # A health watch sends its replies through a callback, and holds no thread meanwhile.
        has_callback = getattr(behavior, "experimental_non_blocking", False)

        slots = self._open_slots.get(handler_call_details.method.split("/")[1])

        def watched(stream: Iterator[Any], context: grpc.ServicerContext, *callback: Any) -> Any:
            with ExitStack() as held:
                if slots is not None:
                    held.enter_context(_reporting_errors(context))
                    held.enter_context(slots.hold(host_of_peer(context.peer()), _OPEN_CALL_WAIT_S))
                requests = self._received(stream, context)
                if handler.request_deserializer is not None:
                    requests = map(handler.request_deserializer, requests)
                argument = requests if handler.request_streaming else next(requests, None)
                if argument is None:
                    context.abort(grpc.StatusCode.INVALID_ARGUMENT, "the call has no request")
                result = behavior(argument, context, *callback)
                if handler.response_streaming and not has_callback:
                    return self._sent(result, context, held.pop_all())
                return result

        watched.experimental_non_blocking = has_callback  # type: ignore[attr-defined]
        codecs = (None, handler.response_serializer)
        if handler.response_streaming:
            return grpc.stream_stream_rpc_method_handler(watched, *codecs)
        return grpc.stream_unary_rpc_method_handler(watched, *codecs)

    def _received(self, stream: Iterator[Any], context: grpc.ServicerContext) -> Iterator[Any]:
        while True:
            with self._watch.waiting(context):
                if (request := next(stream, None)) is None:
                    # gRPC can report the end of a cancelled stream before it reports the
                    # cancellation. A second read returns only after the cancellation is reported,
                    # so that `context.is_active` is then correct.
                    next(stream, None)
                    return
            if len(request := decompressed(request, limit := self._message_bytes_max)) > limit:
                raise InvalidArgument(f"the request has more than {limit} bytes when decompressed")
            yield request

    def _sent(
        self, replies: Iterator[Any], context: grpc.ServicerContext, held: ExitStack
    ) -> Iterator[Any]:
        with held:
            for reply in replies:
                with self._watch.waiting(context):
                    yield reply


@contextmanager
def _reporting_errors(context: grpc.ServicerContext) -> Iterator[None]:
    try:
        yield
    except HoldfastError as error:
        context.abort(grpc.StatusCode[error.grpc_status], error.message)
    except DecodeError:
        context.abort(grpc.StatusCode.INVALID_ARGUMENT, "cannot parse the request")
