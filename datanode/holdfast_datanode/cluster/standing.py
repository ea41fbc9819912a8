"""What the leader's replies to heartbeats say about this node and the cluster."""

from __future__ import annotations

from collections.abc import Callable

import structlog

from holdfast_proto import meta_pb2

_log = structlog.get_logger(__name__)
_ROUND_TRIP_S_MAX = 2.0
"""A slower reply gives the cluster's time too imprecisely."""


class Standing:
    """Follows the replies. `set_time` receives the cluster's Unix time in milliseconds."""

    def __init__(self, set_time: Callable[[int], None] = lambda _: None) -> None:
        self._set_time = set_time
        self.is_excluded = False
        """Whether the leader has taken this node out of service as sick."""
        self.has_missed_writes = False
        """Whether the node has not caught up since then. Until it has, it is not marked up."""
        self.client_share = 1.0
        """The share of the time in which the average data node serves clients."""

    def is_returning(self, *, was_silent: bool) -> bool:
        """Returns whether the node must catch up before its next heartbeat."""
        return not self.is_excluded and (was_silent or self.has_missed_writes)

    def note_reply(self, reply: meta_pb2.HeartbeatReply, round_trip_s: float) -> None:
        if reply.is_excluded != self.is_excluded:
            change = "is out of service as sick" if reply.is_excluded else "returns to service"
            _log.warning(f"this node {change}; see `holdfast status`")
        self.is_excluded = reply.is_excluded
        self.has_missed_writes |= reply.is_excluded
        self.client_share = reply.client_share if reply.HasField("client_share") else 1.0
        if reply.time_ms and round_trip_s < _ROUND_TRIP_S_MAX:
            self._set_time(reply.time_ms + int(round_trip_s * 500))
