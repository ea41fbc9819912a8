"""What a member knows of the connection on which a call has arrived."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass


@dataclass(slots=True, eq=False)
class Connection:
    """Is the `context` of each handler. A gRPC call has one of its own."""

    peer: str
    """The caller's address in gRPC's form, such as `ipv4:10.0.0.1:4711`."""
    headers: Mapping[str, str]
    is_framed: bool = False
    deadline_s: float = 0.0
    """Of the present call, on the clock of `time.monotonic`."""
    is_authenticated: bool = False
    has_tenant_key: bool = False
    signature: str = ""
    """The signature of a framed connection, once it is verified."""
    gateway_token: tuple[str, int] = ("", 0)
    """The last token that was valid, and the second in which it was verified."""
    identity: object = None
    """The holder of a tenant's key, as `services.callers` has found and keeps it."""
    origin: tuple[object, bytes] = (None, b"")
    """What the commands of its writes say of their sender, and what that was made from."""
    on_request: Callable[[bytes], None] | None = None
    """A handler of a stream may set it, to take further framed requests without its task."""
