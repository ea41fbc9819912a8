"""Limits and names of topics. The state machine applies them, so they are equal on all members."""

from __future__ import annotations

import re

from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.objects.names import shortened
from holdfast_kvstore.reasons import Reason

TOPICS_MAX = 10_000
"""Topics of one tenant."""
PARTITIONS_MAX = 1024
GROUPS_MAX = 10_000
"""Groups with committed offsets in one topic, below feature level 10."""
OFFSET_BYTES_MAX = 16 << 20
"""The committed offsets of one topic, below feature level 10."""
OFFSET_END = 1 << 63
"""Offsets are below this. A committed offset from here on is negative, in two's complement."""
MEMBERSHIP_BYTES_MAX = 512 << 10
TENANT_MEMBERSHIP_BYTES_MAX = 16 << 20
MEMBERSHIP_MS = 300_000
"""How long the membership of a group is kept unless it is stored again."""
PRODUCERS_MAX = 1_000_000
"""Idempotent producers of one topic, each counted once for every partition that it writes to."""
GROUP_BYTES_MAX = 255
METADATA_BYTES_MAX = 4096
"""The metadata of a committed offset, and the properties of a topic."""
RETENTION_MS_DEFAULT = 7 * 86_400_000
BATCH_BYTES_DEFAULT = (1 << 20) + 12
BATCH_BYTES_MAX = 8 << 20
EXPANDED_BYTES_MAX = 128 << 20
"""A batch whose records expand to more is neither decoded nor compacted."""
BATCHES_PER_OPERATION_MAX = 1024
INLINE_BYTES_MAX = 16 << 10
"""The batches of one append to a topic travel in the Raft command up to this size."""
SEGMENT_BYTES = 1 << 20
"""A segment is no larger, unless it is a single batch."""
FETCH_ITEMS_MAX = 2048
FETCH_WAIT_MS_MAX = 5000
"""Of one call. A longer wait takes several, so that a metadata node that hangs is noticed."""

_TOPIC_NAME = re.compile(r"[A-Za-z0-9._-]{1,249}")
_GROUP_NAME = re.compile(r"[^\x00-\x1f\x7f-\x9f\ud800-\udfff]+")
"""Not `str.isprintable`, whose result depends on the version of Python."""


def check_topic_name(name: object) -> None:
    """Raises InvalidArgument unless Kafka would accept the name."""
    if not isinstance(name, str) or not _TOPIC_NAME.fullmatch(name) or name in (".", ".."):
        raise InvalidArgument(
            f"topic name {shortened(str(name))} is not valid: use 1 to 249 letters, digits, "
            "'.', '_' and '-'",
            reason=Reason.INVALID_TOPIC,
        )


def check_group_name(name: object) -> None:
    """Raises InvalidArgument unless `name` can be that of a consumer group."""
    if not (
        isinstance(name, str)
        and _GROUP_NAME.fullmatch(name)
        and len(name.encode()) <= GROUP_BYTES_MAX
    ):
        raise InvalidArgument(
            f"group name {shortened(str(name))} is not valid: use 1 to {GROUP_BYTES_MAX} bytes of "
            "text without control characters",
            reason=Reason.INVALID_GROUP,
        )


def check_membership(group: str, data: object) -> None:
    """Raises InvalidArgument unless `data` can be stored as the membership of a group."""
    check_group_name(group)
    if not isinstance(data, bytes) or len(data) > MEMBERSHIP_BYTES_MAX:
        raise InvalidArgument(
            f"the membership of a group must be bytes, and at most {MEMBERSHIP_BYTES_MAX >> 10} KiB"
        )
