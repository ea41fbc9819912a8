"""Passes the counts of missed writes between the native node, heartbeats and repair."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping

from holdfast_proto import meta_pb2


class MissedWrites:
    """A write that ends at its quorum may leave out a node that is up, and does not notice.

    Args:
        take: Returns, by node, what writers have reported here since the last call.
    """

    def __init__(self, take: Callable[[], Mapping[int, int]] = dict) -> None:
        self._take = take
        self._unsent = Counter[int]()
        self.counted = meta_pb2.MissedWrites()
        """What this node has missed, as the leader has last said. Repair reads it."""
        self.repaired = meta_pb2.MissedWrites()
        """Repair sets it to the `counted` with which a survey began, once that has ended well."""

    def of_others(self) -> Mapping[int, int]:
        """Returns what the next heartbeat reports."""
        self._unsent.update(self._take())
        return self._unsent

    def note_reply(self, reply: meta_pb2.HeartbeatReply) -> None:
        """Takes the reply to that heartbeat."""
        self._unsent.clear()
        self.counted = reply.missed
