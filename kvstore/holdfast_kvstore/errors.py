"""The exception tree of Holdfast: every package raises these, and the client re-exports them.

Each class has a stable `code`. `to_wire` and `from_wire` carry an error through gRPC trailing
metadata, so that a caller catches the class that the server raised. A lookup that finds nothing
is never an exception; per-key results say so.
"""

# Exception names have no "Error" suffix: `except NotFound` reads better.
# ruff: noqa: N818

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import ClassVar

from holdfast_kvstore.reasons import Reason, reason_of

__all__ = [
    "AlreadyExists",
    "Busy",
    "Closed",
    "ConditionFailed",
    "ConfigInvalid",
    "Corrupt",
    "DeadlineExceeded",
    "Expired",
    "FailedPrecondition",
    "ForkedError",
    "HoldfastError",
    "Internal",
    "InvalidArgument",
    "IsADirectory",
    "MergeConflict",
    "NotADirectory",
    "NotEmpty",
    "NotFound",
    "NotLeader",
    "OutcomeUnknown",
    "PermissionDenied",
    "QuotaExceeded",
    "SpaceMismatch",
    "StaleEpoch",
    "StorageFull",
    "Unauthenticated",
    "Unavailable",
    "Unsupported",
    "VersionSkew",
    "WrongCluster",
    "WrongNode",
]
"""The classes that `holdfast.errors` offers."""


class HoldfastError(Exception):
    """The base of all Holdfast errors. It is raised itself only for a newer peer's unknown code.

    `details` has the structured fields of the error as text.
    """

    code: str = "error"
    """The stable name of the error on the wire. A code is never reused."""
    grpc_status: ClassVar[str] = "UNKNOWN"
    """The name of the gRPC status code that carries the error."""
    retryable: ClassVar[bool] = False
    """Whether the same call may succeed if it is retried later."""

    details: dict[str, str]

    def __init__(self, message: str, **details: str) -> None:
        super().__init__(message)
        self.details = details
        if isinstance(reason := details.get("reason"), Reason):
            del details["reason"]
            self.reason = reason

    @property
    def reason(self) -> Reason | None:
        """Why the error was raised, if its class does not say enough. It is kept in `details`."""
        return reason_of(self.details)

    @reason.setter
    def reason(self, reason: Reason) -> None:
        self.details.update([reason.detail])

    @property
    def message(self) -> str:
        """The text of the error: what failed, and what to do about it."""
        return str(self.args[0])

    def __reduce__(self) -> tuple[object, ...]:
        return (from_wire, to_wire(self))


class InvalidArgument(HoldfastError):
    """An argument is malformed or out of range. The message names the limits."""

    code = "invalid_argument"
    grpc_status = "INVALID_ARGUMENT"


class ConfigInvalid(InvalidArgument):
    """A configuration file or setting is invalid. The message names the setting."""

    code = "config_invalid"


class Unsupported(InvalidArgument):
    """This build or machine does not support the request, such as one for GPU memory."""

    code = "unsupported"
    grpc_status = "UNIMPLEMENTED"


class NotFound(HoldfastError):
    """The named tenant, space or node does not exist. Create it, or correct the name."""

    code = "not_found"
    grpc_status = "NOT_FOUND"


class AlreadyExists(HoldfastError):
    """The name is taken. Open the existing object, or choose another name."""

    code = "already_exists"
    grpc_status = "ALREADY_EXISTS"


class SpaceMismatch(HoldfastError):
    """The space exists with different settings than the caller requested."""

    code = "space_mismatch"
    grpc_status = "FAILED_PRECONDITION"

    def __init__(self, space: str, field: str, stored: str, asked: str) -> None:
        super().__init__(
            f"space {space!r} was created with {field} {stored}, but this call asks for {asked}: "
            "open it with the stored value, or create a space with a different name",
            space=space,
            field=field,
            stored=stored,
            asked=asked,
        )

    @property
    def stored(self) -> str:
        """The value that the space was created with."""
        return self.details.get("stored", "")

    @property
    def asked(self) -> str:
        """The value that the call requested."""
        return self.details.get("asked", "")


class FailedPrecondition(HoldfastError):
    """The cluster's state does not allow the operation. The message says what is required."""

    code = "failed_precondition"
    grpc_status = "FAILED_PRECONDITION"


class ConditionFailed(FailedPrecondition):
    """The file does not have the ETag that `if_match` names. Read it again, and decide again."""

    code = "condition_failed"


class MergeConflict(FailedPrecondition):
    """A clone and its origin have changed the same paths, so nothing was merged."""

    code = "merge_conflict"

    @property
    def conflicts(self) -> dict[str, str]:
        """The reason for each conflict by its path."""
        return dict(json.loads(self.details.get("conflicts", "{}")))


class NotEmpty(FailedPrecondition):
    """The directory or volume is not empty. Empty it, or ask for a recursive delete."""

    code = "not_empty"


class IsADirectory(FailedPrecondition):
    """The path names a directory, and the operation needs a file."""

    code = "is_a_directory"


class NotADirectory(FailedPrecondition):
    """The path names a file, and the operation needs a directory."""

    code = "not_a_directory"


class Expired(FailedPrecondition):
    """A change log position or a slice lease is too old. Start again from the current state."""

    code = "expired"


class PermissionDenied(HoldfastError):
    """The caller is authenticated, but may not access this object."""

    code = "permission_denied"
    grpc_status = "PERMISSION_DENIED"


class Unauthenticated(HoldfastError):
    """The key, ticket or secret is missing, invalid or expired."""

    code = "unauthenticated"
    grpc_status = "UNAUTHENTICATED"


class Unavailable(HoldfastError):
    """No server can be reached. Retry, or check the addresses and the daemons."""

    code = "unavailable"
    grpc_status = "UNAVAILABLE"
    retryable = True

    UNREACHED: ClassVar[str] = Reason.UNREACHED.value
    """The value of `details["reason"]` if no metadata node responded."""
    UNTRUSTED: ClassVar[str] = Reason.UNTRUSTED.value
    """The value of `details["reason"]` if the CA did not sign the server's certificate."""


class NotLeader(Unavailable):
    """This metadata node is not the Raft leader. Retry at `leader_address`, if there is one."""

    code = "not_leader"

    def __init__(self, leader_address: str | None = None) -> None:
        where = (
            f"retry at the leader, {leader_address}"
            if leader_address
            else "retry at another member"
        )
        super().__init__(
            f"this metadata node is not the leader: {where}",
            leader_address=leader_address or "",
        )

    @property
    def leader_address(self) -> str | None:
        """`host:port` of the leader, or None while there is none."""
        return self.details.get("leader_address") or None


class Busy(Unavailable):
    """Too much is in flight, or the tenant has used its share or its limit. Retry later."""

    code = "busy"
    grpc_status = "RESOURCE_EXHAUSTED"

    THROTTLED: ClassVar[str] = Reason.THROTTLED.value
    """The value of `details["reason"]` if a healthy server is throttling the tenant."""


class DeadlineExceeded(HoldfastError):
    """The call did not complete in time. Allow more time, or look for a slow node."""

    code = "deadline_exceeded"
    grpc_status = "DEADLINE_EXCEEDED"
    retryable = True


class OutcomeUnknown(HoldfastError):
    """A change may or may not have been applied. Retry it with the same client id and sequence."""

    code = "outcome_unknown"
    grpc_status = "ABORTED"
    retryable = True


class QuotaExceeded(HoldfastError):
    """The tenant has reached a quota. Delete something, or have the quota raised."""

    code = "quota_exceeded"
    grpc_status = "RESOURCE_EXHAUSTED"


class StorageFull(HoldfastError):
    """The data nodes or the metadata store have no free capacity. Delete data, or add capacity."""

    code = "storage_full"
    grpc_status = "RESOURCE_EXHAUSTED"


class WrongCluster(HoldfastError):
    """The peer belongs to another cluster. Correct the address or the configuration."""

    code = "wrong_cluster"
    grpc_status = "FAILED_PRECONDITION"

    def __init__(self, expected: str, found: str) -> None:
        super().__init__(
            f"this call is for cluster {expected}, but the peer belongs to {found}: correct the "
            "address",
            expected=expected,
            found=found,
        )

    @property
    def expected(self) -> str:
        """The caller's cluster id, hex."""
        return self.details.get("expected", "")

    @property
    def found(self) -> str:
        """The peer's cluster id, hex."""
        return self.details.get("found", "")


class WrongNode(HoldfastError):
    """A different data node than the map lists is at this address. The map is fetched again."""

    code = "wrong_node"
    grpc_status = "FAILED_PRECONDITION"
    retryable = True


class VersionSkew(HoldfastError):
    """The two sides have no protocol or format version in common. Upgrade the older side."""

    code = "version_skew"
    grpc_status = "FAILED_PRECONDITION"

    def __init__(self, what: str, ours: str, theirs: str) -> None:
        super().__init__(
            f"{what}: this side has version {ours}, the other side {theirs}: upgrade the older one",
            what=what,
            ours=ours,
            theirs=theirs,
        )

    @property
    def ours(self) -> str:
        """The versions that the side which raised the error supports."""
        return self.details.get("ours", "")

    @property
    def theirs(self) -> str:
        """The versions that its peer supports."""
        return self.details.get("theirs", "")


class StaleEpoch(HoldfastError):
    """The cluster map has changed. The client fetches the new map and retries the call."""

    code = "stale_epoch"
    grpc_status = "FAILED_PRECONDITION"
    retryable = True

    def __init__(self, ours: int, theirs: int) -> None:
        super().__init__(
            f"the call was made with cluster map epoch {theirs}, but this side has epoch {ours}: "
            "read the map again",
            ours=str(ours),
            theirs=str(theirs),
        )


class Corrupt(HoldfastError):
    """Stored or received bytes failed verification. They are discarded, and never returned."""

    code = "corrupt"
    grpc_status = "DATA_LOSS"


class Closed(HoldfastError):
    """The cluster, space or region was closed by this process. Open a new one."""

    code = "closed"
    grpc_status = "CANCELLED"


class ForkedError(HoldfastError):
    """An object of the parent process was used after a fork. Call `connect` in the child."""

    code = "forked"
    grpc_status = "FAILED_PRECONDITION"


class Internal(HoldfastError):
    """A bug in Holdfast. Report it with the message and the server's log."""

    code = "internal"
    grpc_status = "INTERNAL"


def _tree(root: type[HoldfastError]) -> list[type[HoldfastError]]:
    return [root, *(found for child in root.__subclasses__() for found in _tree(child))]


_CLASSES: dict[str, type[HoldfastError]] = {found.code: found for found in _tree(HoldfastError)}


def to_wire(error: HoldfastError) -> tuple[str, str, dict[str, str]]:
    """Returns `error` as (code, message, details)."""
    return error.code, error.message, dict(error.details)


def from_wire(code: str, message: str, details: Mapping[str, str]) -> HoldfastError:
    """Rebuilds the error that `to_wire` was given.

    An unknown code becomes a plain `HoldfastError` that keeps the code.
    """
    found = _CLASSES.get(code, HoldfastError)
    error = found.__new__(found)
    # Bypass the constructor, because a detail's name could clash with one of its parameters.
    Exception.__init__(error, message)
    error.details = dict(details)
    if code not in _CLASSES:
        error.code = code
    return error
