"""Describes a gRPC service, and what its methods get besides their requests."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from threading import Event
from typing import Any

import grpc
from google.protobuf.descriptor import ServiceDescriptor

from holdfast.errors import Closed, Unavailable
from holdfast_gateways.runtime.client import Client
from holdfast_kvstore.security.bearer import bearer_token


@dataclass(frozen=True, slots=True)
class Call:
    """One authenticated call."""

    client: Client
    context: grpc.ServicerContext
    stopping: Event
    key: str = field(repr=False)

    def check_active(self) -> None:
        """Raises Closed if the call was cancelled, so that long work for it ends."""
        if not self.context.is_active():
            raise Closed("the call was cancelled")

    def pause(self, seconds: float) -> None:
        """Sleeps within an open-ended call. Raises if the gateway stops or the caller cancels."""
        if self.stopping.wait(seconds):
            raise Unavailable("the gateway is stopping: call again, at this one or another")
        self.check_active()


Methods = dict[str, Callable[[Call, Any], Any]]
"""Maps method names to their functions. A streaming method takes or returns an iterator of
messages. A reply may be serialized already."""


@dataclass(frozen=True, slots=True)
class Service:
    """A gRPC service with its methods and limits."""

    name: str
    contract: ServiceDescriptor
    methods: Methods
    message_bytes_max: int
    untimed: tuple[str, ...] = ()
    """The methods whose duration is not recorded, because the caller decides it."""
    key_of: Callable[[object], str | None] = bearer_token
    """Returns the key in an `authorization` header."""
    is_raw: bool = False
    """Whether methods take an iterator of serialized requests. A method can then put off reading a
    request until it has memory for it."""
