"""The exceptions that Holdfast raises. All of them derive from `HoldfastError`.

Exceptions report invalid use and failed metadata calls. A key that is not stored, or that a failed
data node cannot serve, is never an exception: the call's result has a status for each key.

Where the class does not say enough, an error's `reason` is a `holdfast.Reason`.
"""

from __future__ import annotations

from holdfast_kvstore.errors import (
    AlreadyExists,
    Busy,
    Closed,
    ConditionFailed,
    ConfigInvalid,
    Corrupt,
    DeadlineExceeded,
    Expired,
    FailedPrecondition,
    ForkedError,
    HoldfastError,
    Internal,
    InvalidArgument,
    IsADirectory,
    NotADirectory,
    NotEmpty,
    NotFound,
    NotLeader,
    OutcomeUnknown,
    PermissionDenied,
    QuotaExceeded,
    SpaceMismatch,
    StaleEpoch,
    StorageFull,
    Unauthenticated,
    Unavailable,
    Unsupported,
    VersionSkew,
    WrongCluster,
    WrongNode,
)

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
