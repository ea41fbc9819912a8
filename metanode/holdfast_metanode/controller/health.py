"""Reports what no other job would: crashed jobs, a nearly full disk, and a rollback."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Iterator
from functools import partial

from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.cluster.disk_room import reserve_bytes
from holdfast_metanode.cluster.rollback import report_rollback
from holdfast_proto.jobs_pb2 import JobReport

_INTERVAL_S = 1.0
_NAMED_MAX = 3


async def watch_health(member: MemberContext) -> None:
    """Runs until it is cancelled."""
    await member.jobs.repeat("watch_health", partial(_look, member), _INTERVAL_S, at_once=True)


async def _look(member: MemberContext) -> None:
    if not member.leads():
        member.problems.clear_as_follower()
    report_rollback(member)
    _report_jobs(member)
    free_bytes = (await asyncio.to_thread(shutil.disk_usage, member.config.member.data)).free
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
