"""Logs that this site has a leader, so that it notices when it has been down."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from holdfast_kvstore.cluster.sites import ABSENCE_MS
from holdfast_kvstore.errors import HoldfastError
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state import tables
from holdfast_metanode.state.sites.records import heartbeat_at_ms
from holdfast_proto import command_pb2 as records
from holdfast_proto import sites_pb2 as pb

_LOOK_S = 0.5
_PERIOD_MS = ABSENCE_MS // 10


async def log_heartbeats(member: MemberContext) -> None:
    """Runs until it is cancelled. A cluster without peers logs nothing."""
    while True:
        await asyncio.sleep(_LOOK_S)
        if not member.host.role_status.leads:
            continue
        with member.machine.view() as view:
            has_peers = next(view.reader.scan(tables.PEERS), None) is not None
            is_due = member.clock.unix_ms() > heartbeat_at_ms(view.reader) + _PERIOD_MS
        if has_peers and is_due:
            command = records.Command(change_sites=pb.SiteCommand(heartbeat=True))
            with suppress(HoldfastError):
                await member.proposer.propose(command)
