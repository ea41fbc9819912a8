"""Removes the recalled read leases of sites that do not release them."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from holdfast_kvstore.cluster.sites import LEASE_MS
from holdfast_kvstore.errors import HoldfastError
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state.sites.records import read_leases
from holdfast_proto import command_pb2 as records
from holdfast_proto import sites_pb2 as pb

_IDLE_S, _BUSY_S = 0.5, 0.1


async def expire_leases(member: MemberContext) -> None:
    """Runs until it is cancelled.

    Every renewal of a lease began before its recall was committed. So any member may count from
    when it first saw the recall, on its own clock, and a change of leader costs no time.
    """
    seen_at_ms: dict[int, int] = {}
    while True:
        await asyncio.sleep(_BUSY_S if seen_at_ms else _IDLE_S)
        with member.machine.view() as view:
            recalled = [lease.serial for lease in read_leases(view.reader) if lease.is_recalled]
        now_ms = member.clock.monotonic_ms()
        seen_at_ms = {serial: seen_at_ms.get(serial, now_ms) for serial in recalled}
        expired = [serial for serial, at_ms in seen_at_ms.items() if now_ms - at_ms > LEASE_MS]
        if expired and member.host.role_status.leads:
            command = pb.SiteCommand(release_leases=pb.Serials(serials=expired))
            with suppress(HoldfastError):
                await member.proposer.propose(records.Command(change_sites=command))
