"""Why an error was raised, where callers must know more than its class."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum


class Reason(StrEnum):
    """The reason of an error. An error has at most one, which is sent in its `details`."""

    # Reaching the cluster
    UNREACHED = "unreached"
    """No metadata node responded."""
    UNTRUSTED = "untrusted"
    """The CA did not sign the server's certificate."""
    THROTTLED = "throttled"
    """A healthy server is throttling the tenant."""
    NO_CHECKPOINT = "no_checkpoint"
    """A member is still taking the checkpoint that another has asked for."""
    REPAIRING = "repairing"
    RESTORED = "restored"
    SECRET = "secret"
    """The cluster secret was refused."""
    SUSPENDED = "suspended"
    WORKER_ENDED = "worker_ended"

    # Exchanging an OIDC token
    ISSUER_DOWN = "issuer_down"
    TOKEN_INVALID = "token_invalid"
    TOKEN_EXPIRED = "token_expired"
    NOT_TRUSTED = "not_trusted"
    """The token is valid, but the role does not exist or is not for its subject."""

    # Limits
    METADATA_LIMIT = "metadata_limit"
    STORAGE_LIMIT = "storage_limit"
    AUDIT_LOG_FULL = "audit_log_full"

    # Volumes and files
    NO_VOLUME = "no_volume"
    VOLUME_GONE = "volume_gone"
    """A volume or snapshot that was open has been deleted."""
    READ_ONLY = "read_only"
    STALE = "stale"
    """The path no longer has the inode or the directory that the caller knew."""
    TOO_LONG = "too_long"
    TOO_MANY_LINKS = "too_many_links"
    NO_XATTR = "no_xattr"
    XATTRS_FULL = "xattrs_full"
    LOCKS_LOST = "locks_lost"
    LEASE_LOST = "lease_lost"
    TOO_MANY_LOCKS = "too_many_locks"

    # Objects
    NO_VERSION = "no_version"
    INVALID_VERSION = "version"
    SOURCE_CHANGED = "source"
    NO_UPLOAD = "no_upload"
    NO_PART = "no_part"

    # Sites
    MOVED = "moved"
    """Nothing was changed: send the call to the volume's home."""
    WAIT = "wait"
    """Nothing was changed: send the call again in a moment."""
    ADOPT = "adopt"
    """The write's data may still be at the volume's previous home. The caller must have it copied
    to the new home, and then commit again."""
    LINK_FAILED = "link_failed"
    """The other site did not respond."""
    NOT_APPLIED = "not_applied"
    RESIDENCY = "residency"

    # Topics
    NO_TOPIC = "no_topic"
    NO_PARTITION = "no_partition"
    NO_GROUP = "no_group"
    GROUP_DENIED = "group"
    INVALID_TOPIC = "invalid_topic"
    INVALID_GROUP = "invalid_group"
    INVALID_PARTITIONS = "invalid_partitions"
    INVALID_RETENTION_MS = "invalid_retention_ms"
    INVALID_RETENTION_BYTES = "invalid_retention_bytes"
    INVALID_MAX_BATCH_BYTES = "invalid_max_batch_bytes"
    INVALID_BATCH = "invalid_batch"
    INVALID_SETTING = "invalid_setting"
    INVALID_TIMESTAMP = "invalid_timestamp"
    CORRUPT_BATCH = "corrupt_batch"
    BATCH_TOO_LARGE = "batch_too_large"
    TRANSACTIONAL = "transactional"
    METADATA_TOO_LARGE = "metadata_too_large"
    OFFSET_OUT_OF_RANGE = "offset_out_of_range"
    OUT_OF_ORDER_SEQUENCE = "out_of_order_sequence"
    PRODUCER_FENCED = "producer_fenced"
    UNKNOWN_PRODUCER = "unknown_producer"

    @property
    def detail(self) -> tuple[str, str]:
        """The key and value that represent this reason in an error's `details`."""
        return _OWN_DETAILS.get(self, ("reason", self.value))


_OWN_DETAILS = {
    Reason.ADOPT: ("route", "adopt"),
    Reason.MOVED: ("route", "moved"),
    Reason.READ_ONLY: ("read_only", "true"),
    Reason.STALE: ("stale", "true"),
    Reason.VOLUME_GONE: ("gone", "volume"),
    Reason.WAIT: ("route", "wait"),
    Reason.WORKER_ENDED: ("worker", "ended"),
}
"""The reasons that 0.4.0 expects under keys of their own, instead of under "reason"."""
_BY_DETAIL = {reason.detail: reason for reason in Reason}
ROUTES = frozenset((Reason.ADOPT, Reason.MOVED, Reason.WAIT))
"""The reasons after which a client resends an operation on a shared volume."""


def reason_of(details: Mapping[str, str]) -> Reason | None:
    """Returns the reason in an error's details, or None if it has none that this release knows."""
    return next((_BY_DETAIL[item] for item in details.items() if item in _BY_DETAIL), None)
