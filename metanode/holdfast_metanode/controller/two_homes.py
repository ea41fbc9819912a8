"""Reports restored volumes whose home had moved to another site after their backup."""

from __future__ import annotations

import asyncio

from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.state.namespace.catalog import volume_of_id
from holdfast_metanode.state.sites.gate import newer_homes

_INTERVAL_S = 1.0
_NAMED_MAX = 20


async def report_two_homes(member: MemberContext) -> None:
    """Runs until it is cancelled. Only a replica may take a home over, so an operator decides."""
    while True:
        await asyncio.sleep(_INTERVAL_S)
        with member.machine.view() as view:
            found = sorted(
                f"{volume.name!r} (site {site!r})"
                for volume_id, site in newer_homes(view.reader).items()
                if (volume := volume_of_id(view.reader, volume_id))
            )
        if found:
            names = ", ".join(found[:_NAMED_MAX])
            text = f"these restored volumes have a newer home, and are read-only here: {names}"
            advice = "copy what was written to them since the restore, and delete them here"
            member.problems.report("two_homes", text, advice, is_urgent=True)
        else:
            member.problems.clear("two_homes")
