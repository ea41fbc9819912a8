"""Translates what the Raft core refuses into the errors that callers get."""

from __future__ import annotations

from collections.abc import Callable

from holdfast_kvstore.errors import (
    Busy,
    FailedPrecondition,
    HoldfastError,
    InvalidArgument,
    NotLeader,
    Unavailable,
)
from holdfast_native import (
    ConfigurationChangeError,
    ConfigurationChangePendingError,
    LeaderNotReadyError,
    NotLeaderError,
    ProposalDroppedError,
    RaftError,
)


def refusal_of(error: RaftError, address_of: Callable[[int], str | None]) -> HoldfastError:
    """Returns the error for a caller. `address_of` names the leader's `host:port`."""
    match error:
        case NotLeaderError():
            return NotLeader(None if error.leader is None else address_of(error.leader))
        case ProposalDroppedError() | ConfigurationChangePendingError():
            return Busy(f"the metadata leader cannot accept the request now ({error}): try again")
        case LeaderNotReadyError():
            return Unavailable(f"the metadata leader is not ready ({error}): try again")
        case ConfigurationChangeError():
            return FailedPrecondition(f"invalid membership change: {error}")
    return InvalidArgument(f"the metadata cluster rejected the request: {error}")
