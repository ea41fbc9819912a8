"""The topics to which the members of a Kafka consumer group subscribe."""

from __future__ import annotations

from collections.abc import Iterable

CONSUMER = "consumer"
"""The only group protocol type whose members' metadata is a subscription to topics."""
_TOPICS_MAX = 16_384


def topics_of(subscription: bytes) -> set[str]:
    """Returns the topics in a consumer's metadata, as far as it is well formed."""
    topics, at = set(), 6
    for _ in range(min(int.from_bytes(subscription[2:6]), _TOPICS_MAX)):
        end = at + 2 + int.from_bytes(subscription[at : at + 2])
        if end > len(subscription):
            break
        topics.add(subscription[at + 2 : end].decode(errors="replace"))
        at = end
    return topics


def subscribed(protocol_type: str, metadata: Iterable[bytes]) -> set[str]:
    """Returns the topics to which any member subscribes, given each member's metadata."""
    return set().union(*map(topics_of, metadata)) if protocol_type == CONSUMER else set()
