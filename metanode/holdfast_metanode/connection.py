"""What a member knows of the connection on which a call has arrived."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass


@dataclass(slots=True, eq=False)
class Connection:
    """The `context` that each handler receives. Every gRPC call gets a new one."""

    peer: str
    """The caller's address in gRPC's form, such as `ipv4:10.0.0.1:4711`."""
    headers: Mapping[str, str]
    is_framed: bool = False
    deadline_s: float = 0.0
    """The deadline of the current call, on the clock of `time.monotonic`."""
    is_authenticated: bool = False
    has_tenant_key: bool = False
    signature: str = ""
    """The signature of a framed connection, once it is verified."""
    gateway_token: tuple[str, int] = ("", 0)
    """The last token that was valid, and the second in which it was verified."""
    identity: object = None
    """The authenticated holder of a tenant's key, which `services.callers` caches here."""
    origin: tuple[object, bytes] = (None, b"")
    """Caches the serialized sender of this connection's writes, as (cache key, bytes)."""
    on_request: Callable[[bytes], None] | None = None
    """A callback that a stream's handler may set, to receive framed requests outside its task."""
