"""What a member knows of the connection on which a call has arrived."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from holdfast_metanode.state.access import Caller
from holdfast_proto import command_pb2 as records


@dataclass(frozen=True, slots=True)
class Identity:
    """The holder of a tenant's API key or of an access key."""

    tenant: records.TenantRecord
    caller: Caller
    actor: str
    key_id: str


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
    signature: str = ""
    """The signature of a framed connection, once it is verified."""
    gateway_token: tuple[str, int] = ("", 0)
    """The last token that was valid, and the second in which it was verified."""
    identity: Identity | None = None
    identity_basis: tuple[tuple[str, str], int] | None = None
    """The credential and the `StateMachine.cluster_changes` for which `identity` holds."""
