"""Logs that this site has a leader, so that it notices when it has been down."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from holdfast_kvstore.errors import HoldfastError
from holdfast_kvstore.sites import ABSENCE_MS, TWO_HOMES
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace.catalog import volume_of_id
from holdfast_metanode.state.sites.records import heartbeat_at_ms, local_site, peers, stored_id
from holdfast_metanode.store.interface import Reader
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
            _report_two_homes(member, view.reader)
            has_peers = next(view.reader.scan(tables.PEERS), None) is not None
            is_due = member.clock.unix_ms() > heartbeat_at_ms(view.reader) + _PERIOD_MS
        if has_peers and is_due:
            command = records.Command(change_sites=pb.SiteCommand(heartbeat=True))
            with suppress(HoldfastError):
                await member.proposer.propose(command)


def _report_two_homes(member: MemberContext, reader: Reader) -> None:
    """A peer's word does not take a volume that is not shared here, so an operator must decide."""
    found = [
        f"{volume.name!r} (site {peer.info.name!r})"
        for peer in peers(reader)
        for wire_id, refusal in peer.problems.items()
        if refusal.reason == TWO_HOMES
        if (volume := volume_of_id(reader, stored_id(local_site(reader), wire_id)))
    ]
    if found:
        text = (
            f"these restored volumes have a newer home elsewhere: {', '.join(sorted(found)[:20])}"
        )
        advice = "stop their writers here, copy what they have written, and delete the volumes here"
        member.problems.report("two_homes", text, advice, is_urgent=True)
    else:
        member.problems.clear("two_homes")
