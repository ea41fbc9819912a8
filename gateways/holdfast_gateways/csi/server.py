"""Serves the driver's gRPC services on a Unix socket."""

from __future__ import annotations

import fcntl
import os
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from threading import Condition
from typing import Any

import grpc
import structlog
from google.protobuf.message_factory import GetMessageClass

from holdfast.errors import FailedPrecondition, HoldfastError, InvalidArgument
from holdfast.local_cluster.stop_signals import StopSignals
from holdfast_kvstore.version import VERSION
from holdfast_proto import csi_pb2 as pb

_LOG = structlog.get_logger("csi")
_CALLS_MAX = 256
_GRACE_S = 10.0
_SIGNAL_POLL_S = 0.25
_CONTROLLER_SERVICE = _ONLINE_EXPANSION = 1

Methods = Mapping[str, Callable[[Any], Any]]
"""Functions from a request to its response, by the name of their method."""


class StatusError(Exception):
    """Ends a call with a status that the specification prescribes, or that the mounter sent."""

    def __init__(self, status: grpc.StatusCode, message: str) -> None:
        super().__init__(message)
        self.status = status


class InFlight:
    """The volumes or paths that calls are working on, so that retries do not run alongside."""

    def __init__(self) -> None:
        self._lock = Condition()
        self._names: set[str] = set()

    @contextmanager
    def exclusive(self, name: str, wait_s: float = 0.0) -> Iterator[None]:
        """Reserves `name` for one call. Raises ABORTED if another call still has it after `wait_s`.
        Kubernetes retries aborted calls."""
        with self._lock:
            if not self._lock.wait_for(lambda: name not in self._names, wait_s):
                raise StatusError(grpc.StatusCode.ABORTED, f"another call is working on {name}")
            self._names.add(name)
        try:
            yield
        finally:
            with self._lock:
                self._names.remove(name)
                self._lock.notify_all()

    def names(self) -> set[str]:
        with self._lock:
            return set(self._names)


def capabilities(*numbers: int) -> pb.Capabilities:
    """Returns the response that lists a service's optional features."""
    features = (pb.Capability(feature=pb.Capability.Kind(type=it)) for it in numbers)
    return pb.Capabilities(capabilities=features)


def identity_methods(driver: str) -> Methods:
    """Returns the Identity service. `Probe` succeeds even if the cluster is unreachable, because a
    failed probe restarts the driver, which would not help."""
    features = capabilities(_CONTROLLER_SERVICE)
    features.capabilities.add().volume_expansion.type = _ONLINE_EXPANSION
    return {
        "GetPluginInfo": lambda _: pb.PluginInfo(name=driver, vendor_version=VERSION),
        "GetPluginCapabilities": lambda _: features,
        "Probe": lambda _: pb.Empty(),
    }


def lock_socket(socket: Path) -> int:
    """Locks a socket's path, and returns the lock's descriptor. Without the lock, gRPC would
    replace a socket that another process still serves."""
    descriptor = os.open(f"{socket}.lock", os.O_RDWR | os.O_CREAT, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(descriptor)
        raise FailedPrecondition(
            f"{socket} is in use: stop the process that serves it, and any mounts that it has left"
        ) from None
    return descriptor


def serve(socket: Path, services: Mapping[str, Methods]) -> None:
    """Serves until the process gets a signal."""
    signals = StopSignals()
    with (
        signals.installed(),
        serving(socket, services),
        suppress(KeyboardInterrupt),
        signals.interruptible(),
    ):
        while True:  # Poll, since a signal in another thread does not interrupt a sleep.
            time.sleep(_SIGNAL_POLL_S)


@contextmanager
def serving(socket: Path, services: Mapping[str, Methods]) -> Iterator[None]:
    """Serves on a socket that only this process's user can open. Leaving the context stops the
    server, and waits for running calls."""
    handlers = [_handler_of(name, methods) for name, methods in services.items()]
    os.umask(0o077)
    with ThreadPoolExecutor(_CALLS_MAX) as threads:
        server = grpc.server(threads, handlers, maximum_concurrent_rpcs=_CALLS_MAX)
        try:
            server.add_insecure_port(f"unix:{socket}")
        except RuntimeError:
            raise InvalidArgument(
                f"cannot listen on {socket}: the path must be free, and have at most 107 bytes"
            ) from None
        server.start()
        _LOG.info("serving", socket=str(socket))
        try:
            yield
        finally:
            server.stop(_GRACE_S).wait(2 * _GRACE_S)


def _handler_of(name: str, methods: Methods) -> grpc.GenericRpcHandler:
    contract = pb.DESCRIPTOR.services_by_name[name]
    handlers: dict[str, grpc.RpcMethodHandler[Any, Any]] = {
        method.name: grpc.unary_unary_rpc_method_handler(
            partial(_respond, method.name, methods[method.name]),
            GetMessageClass(method.input_type).FromString,
            lambda response: response.SerializeToString(),
        )
        for method in contract.methods
    }
    on_wire = contract.full_name if name == "Mounter" else f"csi.v1.{name}"
    return grpc.method_handlers_generic_handler(on_wire, handlers)


def _respond(
    name: str, method: Callable[[Any], Any], request: Any, context: grpc.ServicerContext
) -> Any:
    try:
        return method(request)
    except StatusError as error:
        status, message = error.status, str(error)
    except HoldfastError as error:
        status, message = grpc.StatusCode[error.grpc_status], error.message
    except OSError as error:
        status, message = grpc.StatusCode.INTERNAL, str(error)
    # The request is never logged, because it may hold a secret.
    _LOG.warning("a call failed", method=name, status=status.name, error=message)
    return context.abort(status, message)
