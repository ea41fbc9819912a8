"""Admits and authenticates each call of a gRPC service, and translates its errors."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from threading import Event
from typing import Any, NoReturn

import grpc
import structlog
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from holdfast import on_behalf_of
from holdfast.errors import (
    HoldfastError,
    Internal,
    InvalidArgument,
    PermissionDenied,
    Unauthenticated,
)
from holdfast_gateways.runtime.call_slots import CallSlots
from holdfast_gateways.runtime.claims import is_well_formed
from holdfast_gateways.runtime.gateway import Gateway
from holdfast_gateways.runtime.metrics import is_fault
from holdfast_gateways.runtime.refusals import Refusal
from holdfast_gateways.runtime.rpc.requests import parsed
from holdfast_gateways.runtime.rpc.service import Call, Service
from holdfast_kvstore.runtime.request_metrics import OK
from holdfast_kvstore.security.audit import host_of_peer
from holdfast_kvstore.security.bearer import AUTHORIZATION
from holdfast_kvstore.text import shortened

_TENANT = "holdfast-tenant"
_UNAUTHENTICATED = ""
"""The tenant name under which calls take a slot until they are authenticated. No tenant has it."""
_CODE = "holdfast-code"
_MESSAGE_BYTES_MAX = 3_600
"""The limit on an error's text, which may quote input. Clients drop a status above 8 KiB."""
_LOG = structlog.get_logger("gateway")


@dataclass(slots=True)
class _Tally:
    code: str = "cancelled"
    is_fault: bool = False
    tenant: str = ""
    received_bytes: int = 0
    sent_bytes: int = 0

    def received(self, body: bytes) -> bytes:
        self.received_bytes += len(body)
        return body

    def sent(self, reply: Message | bytes) -> bytes:
        body = reply if isinstance(reply, bytes) else reply.SerializeToString()
        self.sent_bytes += len(body)
        return body


class Dispatcher:
    """Runs the methods of the service. A request is read only after its caller is authenticated."""

    def __init__(
        self, service: Service, gateway: Gateway, slots: CallSlots, stopping: Event
    ) -> None:
        self._service = service
        self._methods = service.methods
        assert self._methods.keys() == set(service.contract.methods_by_name), "one function each"
        self._clients = gateway.clients
        self._metrics, self._refusals = gateway.metrics, gateway.refusals
        self._slots = slots
        self._stopping = stopping

    def handler(self) -> grpc.GenericRpcHandler:
        handlers = {
            method.name: self._handler_of(method) for method in self._service.contract.methods
        }
        return grpc.method_handlers_generic_handler(self._service.name, handlers)

    def _handler_of(self, method: MethodDescriptor) -> grpc.RpcMethodHandler[Any, Any]:
        """Returns a streaming handler even for a unary method. Both look the same on the wire.

        If a caller does not read a unary reply, gRPC buffers it without a deadline, after the call
        has released its slot.
        """
        return grpc.stream_stream_rpc_method_handler(partial(self._replies, method))

    def _replies(
        self, method: MethodDescriptor, bodies: Iterator[bytes], context: grpc.ServicerContext
    ) -> Iterator[Any]:
        with (
            self._observed(method, context) as tally,
            self._admitted(method, context, tally) as call,
        ):
            bodies = map(tally.received, bodies)
            argument = bodies if self._service.is_raw else _argument(method, bodies)
            result = self._methods[method.name](call, argument)
            for reply in result if method.server_streaming else [result]:
                yield tally.sent(reply)

    @contextmanager
    def _observed(
        self, method: MethodDescriptor, context: grpc.ServicerContext
    ) -> Iterator[_Tally]:
        tally, started_s = _Tally(), time.monotonic()
        try:
            with _reporting_errors(method, context, tally):
                yield tally
                tally.code = OK
        finally:
            self._metrics.observe(
                method.name,
                tally.code,
                None if method.name in self._service.untimed else time.monotonic() - started_s,
                is_fault=tally.is_fault,
                tenant=tally.tenant,
                received_bytes=tally.received_bytes,
                sent_bytes=tally.sent_bytes,
            )

    @contextmanager
    def _admitted(
        self, method: MethodDescriptor, context: grpc.ServicerContext, tally: _Tally
    ) -> Iterator[Call]:
        metadata = {name: value for name, value in context.invocation_metadata()}  # noqa: C416
        key = self._service.key_of(metadata.get(AUTHORIZATION))
        host, tenant = host_of_peer(context.peer()), str(metadata.get(_TENANT, ""))
        if key is None or not is_well_formed(key):  # The cluster records all other refusals.
            reason = "the call has no well-formed key"
            self._refusals.add(Refusal(host, tenant=tenant, action=method.name, reason=reason))
        if key is None:
            raise Unauthenticated(
                "the call has no key: send the metadata `authorization: Bearer KEY`, with a "
                "tenant's API key or an access key's token"
            )
        with on_behalf_of(host), ExitStack() as held:
            # Authentication may wait for the cluster, so it needs a slot as well.
            with self._slots.hold(_UNAUTHENTICATED):
                client = held.enter_context(self._clients.lease(tenant, key))
            tally.tenant = client.cluster.tenant
            held.enter_context(self._slots.hold(tally.tenant))
            yield Call(client, context, self._stopping, key)


def _argument(method: MethodDescriptor, bodies: Iterator[bytes]) -> Message | Iterator[Message]:
    requests = map(partial(parsed, GetMessageClass(method.input_type)), bodies)
    if method.client_streaming:
        return requests
    request = next(requests, None)
    if request is None:
        raise InvalidArgument("the call has no request")
    return request


@contextmanager
def _reporting_errors(
    method: MethodDescriptor, context: grpc.ServicerContext, tally: _Tally
) -> Iterator[None]:
    try:
        yield
    except HoldfastError as error:
        if isinstance(error, Unauthenticated | PermissionDenied):
            _LOG.warning("denied", method=method.name, peer=context.peer(), code=error.code)
        _abort(context, error, tally)
    except grpc.RpcError:  # The caller has gone.
        raise
    except Exception:
        _LOG.exception("request failed", method=method.name)
        internal = Internal("internal error in the gateway: see its log, and report the bug")
        _abort(context, internal, tally)


def _abort(context: grpc.ServicerContext, error: HoldfastError, tally: _Tally) -> NoReturn:
    tally.code, tally.is_fault = error.code, is_fault(error)
    context.set_trailing_metadata(((_CODE, error.code),))
    context.abort(grpc.StatusCode[error.grpc_status], shortened(error.message, _MESSAGE_BYTES_MAX))
