"""The background jobs of a cluster that shares volumes with other sites."""

from __future__ import annotations

import asyncio
import time

from holdfast_kvstore.cluster.sites import ABSENCE_MS, READ_LEASE_MS
from holdfast_kvstore.errors import Unavailable
from holdfast_metanode.cluster.context import Ailment, MemberContext
from holdfast_metanode.cluster.site_relay import Relay
from holdfast_metanode.commands.sites.purges import ended_sharings
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace.catalog import volume_of_id
from holdfast_metanode.state.sites.gate import newer_homes
from holdfast_metanode.state.sites.held_space import HeldSpace
from holdfast_metanode.state.sites.records import (
    find_local_site,
    heartbeat_at_ms,
    peers,
    read_leases,
)
from holdfast_metanode.state.sites.revisions import lagging_replicas
from holdfast_proto import command_pb2 as records
from holdfast_proto import sites_pb2 as pb

_IDLE_S, _BUSY_S = 0.5, 0.1
_TWO_HOMES_S = 1.0
_HEARTBEAT_MS = ABSENCE_MS // 10
_NAMED_MAX = 20
_SURVEY_S = 2.0
_MEASURED_LAG_MS = 5_000
"""Once a replica lags by this much, the home measures the space that it keeps for the replica."""
_DOWN_SURVEYS = 5
"""A site is reported once its link was down in this many surveys in a row."""


class SiteJobs:
    """Runs the jobs for other sites. They propose nothing in a cluster without peers."""

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._seen_at_ms: dict[int, int] = {}
        """When this member first saw each recalled read lease, by the lease's serial number."""
        self._relay = Relay()
        self._down_surveys: dict[str, int] = {}

    async def run(self) -> None:
        repeat, leads = self._member.jobs.repeat, self._member.leads
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(
                repeat("expire_leases", self._expire_leases, _IDLE_S, retry_s=_BUSY_S)
            )
            tasks.create_task(repeat("site_heartbeat", self._log_heartbeat, _IDLE_S, when=leads))
            tasks.create_task(repeat("find_two_homes", self._report_two_homes, _TWO_HOMES_S))
            tasks.create_task(repeat("end_sharings", self._end_sharings, _SURVEY_S, when=leads))
            tasks.create_task(repeat("measure_held_space", self._measure_held_space, _SURVEY_S))
            tasks.create_task(repeat("watch_sites", self._report_down_sites, _SURVEY_S))

    async def _report_down_sites(self) -> None:
        """Reports the paired sites that the gateway does not reach. Followers count failures too,
        so that a new leader goes on reporting them."""
        with self._member.machine.view() as view:
            local, names = find_local_site(view.reader), [it.info.name for it in peers(view.reader)]
        try:
            links = await self._relay.links(local) if local and names else {}
            why = {name: it.problem for name, it in links.items() if not it.is_up}
            cause = "unreachable"
        except Unavailable as error:
            cause, why = "own_gateway_down", dict.fromkeys(names, error.message)
        self._down_surveys = {it: self._down_surveys.get(it, 0) + 1 for it in names if it in why}
        ailments = [
            Ailment(f"site {name}", cause, f"site {name} is not reachable: {why[name]}")
            for name, count in self._down_surveys.items()
            if count >= _DOWN_SURVEYS and self._member.leads()
        ]
        advice = "check both sites' gateways and the network, or run `holdfast site remove`"
        self._member.problems.report_each("site_down", ailments, advice, is_urgent=True)

    async def _expire_leases(self) -> float:
        """Removes the recalled read leases of sites that do not release them.

        A site counts its lease from the start of its last renewal, which was before the recall was
        committed. So each member can time the lease from when it first saw the recall, on its own
        clock. A new leader therefore need not restart the timeout.
        """
        member = self._member
        with member.machine.view() as view:
            recalled = [lease.serial for lease in read_leases(view.reader) if lease.is_recalled]
        now_ms = member.clock.monotonic_ms()
        self._seen_at_ms = {serial: self._seen_at_ms.get(serial, now_ms) for serial in recalled}
        expired = [it for it, at_ms in self._seen_at_ms.items() if now_ms - at_ms > READ_LEASE_MS]
        if expired and member.leads():
            command = pb.SiteCommand(release_leases=pb.Serials(serials=expired))
            await member.proposer.propose(records.Command(change_sites=command))
        return _BUSY_S if recalled else _IDLE_S

    async def _log_heartbeat(self) -> None:
        """Commits a periodic heartbeat. A long gap between two shows that this site was down."""
        member = self._member
        with member.machine.view() as view:
            has_peers = next(view.reader.scan(tables.PEERS), None) is not None
            is_due = member.clock.unix_ms() > heartbeat_at_ms(view.reader) + _HEARTBEAT_MS
        if has_peers and is_due:
            command = pb.SiteCommand(heartbeat=True)
            await member.proposer.propose(records.Command(change_sites=command))

    async def _end_sharings(self) -> None:
        """Finishes unsharing volumes that waited for a read lease, a promotion or an upgrade."""
        member = self._member
        with member.machine.view() as view:
            is_due = bool(ended_sharings(view.reader, member.clock.unix_ms()))
        if is_due:
            command = pb.SiteCommand(end_sharings=True)
            await member.proposer.propose(records.Command(change_sites=command))

    async def _measure_held_space(self) -> None:
        """Measures the space kept for lagging replicas, using `scan.busy_percent` of the time."""
        member, held_bytes = self._member, {}
        with member.machine.view() as view:
            lagging = lagging_replicas(view.reader)
        for since_ms, volume, site in lagging:
            held = HeldSpace(volume.id, site)
            has_more = since_ms < member.clock.unix_ms() - _MEASURED_LAG_MS
            while has_more:
                began_s = time.monotonic()
                with member.machine.view() as view:
                    has_more = held.step(view.reader)
                held_bytes[volume.id, site] = held.nbytes
                worked_s = min(time.monotonic() - began_s, 1.0)
                await asyncio.sleep(worked_s * (100 / member.config.scan.busy_percent - 1))
        member.scans.held_bytes = held_bytes

    async def _report_two_homes(self) -> None:
        """Reports restored volumes whose home had moved to another site after their backup.

        Only a replica can take over a home automatically, so an operator must resolve this case.
        """
        member = self._member
        with member.machine.view() as view:
            found = sorted(
                f"{volume.name!r} (site {site!r})"
                for volume_id, site in newer_homes(view.reader).items()
                if (volume := volume_of_id(view.reader, volume_id))
            )
        names = ", ".join(found[:_NAMED_MAX])
        text = f"these restored volumes have a newer home, and are read-only here: {names}"
        advice = "copy what was written to them since the restore, and delete them here"
        member.problems.update("two_homes", text, advice, exists=bool(found), is_urgent=True)
