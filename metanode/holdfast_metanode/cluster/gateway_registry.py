"""Lists the running gateways, from the announcements that they send to the leader.

The list is not replicated. It is complete once a new leader has led for one gateway lease.
"""

from __future__ import annotations

from holdfast_kvstore.errors import InvalidArgument, QuotaExceeded
from holdfast_kvstore.settings.addresses import split_address
from holdfast_proto import gateway_pb2 as pb

GATEWAY_LEASE_MS = 5000
"""A gateway stays listed for this long after its last announcement."""
_GATEWAYS_MAX = 1024
_ANNOUNCEMENT_BYTES_MAX = 8192


class GatewayRegistry:
    """The gateway leases. Only the event loop uses them, and all times are monotonic."""

    def __init__(self) -> None:
        self._leases: dict[str, tuple[pb.GatewayAnnouncement, int]] = {}
        """By instance: its last announcement, and when that expires."""

    def announce(self, announcement: pb.GatewayAnnouncement, now_ms: int) -> None:
        """Starts, renews or ends a gateway lease. Raises InvalidArgument or QuotaExceeded."""
        gateway = announcement.gateway
        if announcement.is_leaving:
            self._leases.pop(gateway.instance, None)
            return
        if announcement.ByteSize() > _ANNOUNCEMENT_BYTES_MAX or not gateway.instance:
            raise InvalidArgument("a gateway's announcement is too long, or names no instance")
        try:
            split_address(gateway.address)
        except ValueError as error:
            raise InvalidArgument(f"the gateway's address {error}") from None
        self._leases = {name: it for name, it in self._leases.items() if it[1] > now_ms}
        if gateway.instance not in self._leases and len(self._leases) >= _GATEWAYS_MAX:
            raise QuotaExceeded(f"a cluster lists at most {_GATEWAYS_MAX} gateways")
        self._leases[gateway.instance] = (announcement, now_ms + GATEWAY_LEASE_MS)

    def announcements(self, now_ms: int) -> list[pb.GatewayAnnouncement]:
        """Returns the last announcement of each running gateway, by protocol and address."""
        running = (it for it, expires_at_ms in self._leases.values() if expires_at_ms > now_ms)
        return sorted(running, key=lambda it: (it.protocol, it.gateway.address))

    def live(self, protocol: str, now_ms: int, leading_since_ms: int) -> pb.GatewayList:
        """Returns the gateways of a protocol, in the order of their addresses."""
        return pb.GatewayList(
            gateways=[it.gateway for it in self.announcements(now_ms) if it.protocol == protocol],
            is_complete=now_ms - leading_since_ms >= GATEWAY_LEASE_MS,
            lease_ms=GATEWAY_LEASE_MS,
        )
