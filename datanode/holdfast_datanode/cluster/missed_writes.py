"""Passes the counts of missed writes between the native node, heartbeats and repair."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping

from holdfast_proto import meta_pb2


class MissedWrites:
    """Tracks the durable writes that succeeded at quorum without reaching a node that was up.

    A shard that a node must replace, because an earlier owner has it too, also counts as one.

    Args:
        take: Returns, by node, the missed writes that writers have reported since the last call.
    """

    def __init__(self, take: Callable[[], Mapping[int, int]] = dict) -> None:
        self._take = take
        self._unsent = Counter[int]()
        self.counted = meta_pb2.MissedWrites()
        """This node's missed writes, according to the leader's last reply. Repair reads it."""
        self.repaired = meta_pb2.MissedWrites()
        """The value of `counted` at the start of the last survey that repair completed."""

    def of_others(self) -> Mapping[int, int]:
        self._unsent.update(self._take())
        return self._unsent

    def note_reply(self, reply: meta_pb2.HeartbeatReply) -> None:
        """Records a heartbeat's reply. The heartbeat has delivered the counts of `of_others()`."""
        self._unsent.clear()
        self.counted = reply.missed
