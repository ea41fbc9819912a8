"""Reports what no other job would: crashed jobs, a nearly full disk, a rollback, and gateways."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Iterator
from functools import partial

from holdfast_metanode.cluster.context import Ailment, MemberContext
from holdfast_metanode.cluster.disk_room import reserve_bytes
from holdfast_metanode.cluster.gateway_roster import ROUND_S
from holdfast_metanode.cluster.rollback import report_rollback
from holdfast_metanode.controller.member_watch import MemberWatch
from holdfast_metanode.raft.vitals import TICK_S
from holdfast_metanode.store.free_space import lack_of_space
from holdfast_proto.jobs_pb2 import JobReport

_INTERVAL_S = 1.0
_NAMED_MAX = 3
_GATEWAY_SKEW_MS = 10_000
"""It exceeds the time that an announcement can be under way."""


async def watch_health(member: MemberContext) -> None:
    """Runs until it is cancelled."""
    repeat = member.jobs.repeat
    await asyncio.gather(
        repeat("watch_health", partial(_look, member), _INTERVAL_S, at_once=True),
        repeat("watch_gateways", partial(_report_gateways, member), ROUND_S, when=member.leads),
        repeat("measure_pauses", member.vitals.tick, TICK_S),
        MemberWatch(member).run(),
    )


async def _report_gateways(member: MemberContext) -> None:
    member.roster.end_round()
    dead, skewed = [], []
    for each in member.roster.dead():
        name = f"{each.protocol} gateway {each.address}"
        dead.append(Ailment(name, "dead", f"the {name} has died, hangs or is cut off"))
    for each in member.roster.running():
        if abs(each.skew_ms) > _GATEWAY_SKEW_MS:
            name = f"{each.protocol} gateway {each.address}"
            way = "ahead" if each.skew_ms > 0 else "behind"
            found = f"the clock of the {name} is {round(abs(each.skew_ms) / 1000)} s {way}"
            skewed.append(Ailment(name, f"clock_{way}", found))
    advice = "restart or replace it, or retire it with `holdfast gateway forget ADDRESS`"
    member.problems.report_each("gateway_dead", dead, advice, is_urgent=True)
    member.problems.report_each("gateway_clock", skewed, "synchronize it with NTP", is_urgent=True)


async def _look(member: MemberContext) -> None:
    report_rollback(member)
    _report_jobs(member)
    free_bytes = (await asyncio.to_thread(shutil.disk_usage, member.config.member.data)).free
    member.vitals.is_disk_full = bool(
        await asyncio.to_thread(lack_of_space, member.config.member.data)
    )
    if free_bytes < (needed := reserve_bytes(member) // 2):
        found = (
            f"the disk of member {member.config.member.id} has {free_bytes >> 20} MiB free, and "
            f"its log and checkpoints may need {needed >> 20} MiB"
        )
        member.problems.report("metadata_disk", found, "free some space, or enlarge the disk")
    else:
        member.problems.clear("metadata_disk")


def _report_jobs(member: MemberContext) -> None:
    crashed = [f"{job.name} of {name} ({job.last_error})" for name, job in _crashed_jobs(member)]
    found = f"background jobs fail unexpectedly: {'; '.join(crashed[:_NAMED_MAX])}"
    advice = "they are retried; see `holdfast status --jobs`, and report the traceback in the log"
    member.problems.update("job_crashed", found, advice, exists=bool(crashed))


def _crashed_jobs(member: MemberContext) -> Iterator[tuple[str, JobReport]]:
    of_members = member.peer_jobs | {member.config.member.id: member.jobs.report()}
    for member_id, jobs in of_members.items():
        yield from ((f"member {member_id}", job) for job in jobs if job.has_crashed)
    for node_id, load in member.detector.loads().items() if member.leads() else ():
        yield from ((f"data node {node_id}", job) for job in load.jobs if job.has_crashed)
