"""Limits and names of topics. The state machine applies them, so they are equal on all members."""

from __future__ import annotations

import re

from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.objects.names import shortened
from holdfast_kvstore.reasons import Reason

TOPICS_MAX = 10_000
"""The maximum number of topics of one tenant."""
PARTITIONS_MAX = 1024
GROUPS_MAX = 10_000
"""The limit on the groups with committed offsets in one topic, below feature level 10."""
OFFSET_BYTES_MAX = 16 << 20
"""The size limit of the committed offsets of one topic, below feature level 10."""
OFFSET_END = 1 << 63
"""All offsets are below this. A committed value at or above it encodes a negative number."""
MEMBERSHIP_BYTES_MAX = 512 << 10
TENANT_MEMBERSHIP_BYTES_MAX = 16 << 20
MEMBERSHIP_MS = 300_000
"""How long the membership of a group is kept unless it is stored again."""
PRODUCERS_MAX = 1_000_000
"""The limit on a topic's idempotent producers, each counted once for every partition it writes."""
GROUP_BYTES_MAX = 255
METADATA_BYTES_MAX = 4096
"""The size limit of a committed offset's metadata, and of a topic's properties."""
RETENTION_MS_DEFAULT = 7 * 86_400_000
BATCH_BYTES_DEFAULT = (1 << 20) + 12
BATCH_BYTES_MAX = 8 << 20
EXPANDED_BYTES_MAX = 128 << 20
"""A batch whose records expand to more is not appended, decoded or compacted."""
BATCHES_PER_OPERATION_MAX = 1024
INLINE_BYTES_MAX = 16 << 10
"""Up to this size, the batches of one append are stored inline in the Raft command."""
SEGMENT_BYTES = 1 << 20
"""The size limit of a topic segment. Only a segment with a single batch may exceed it."""
FETCH_ITEMS_MAX = 2048
FETCH_WAIT_MS_MAX = 5000
"""The longest wait of one fetch call. Longer waits take several, so that a hung node is noticed."""

_TOPIC_NAME = re.compile(r"[A-Za-z0-9._-]{1,249}")
_GROUP_NAME = re.compile(r"[^\x00-\x1f\x7f-\x9f\ud800-\udfff]+")
"""Matches printable text. `str.isprintable` is avoided, as it varies between Python versions."""


def is_topic_name(name: object) -> bool:
    """Returns whether Kafka would accept the name."""
    return isinstance(name, str) and bool(_TOPIC_NAME.fullmatch(name)) and name not in (".", "..")


def check_topic_name(name: object) -> None:
    """Raises InvalidArgument unless Kafka would accept the name."""
    if not is_topic_name(name):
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
