"""`holdfast status`: shows the cluster's nodes, capacity, hit rate and fault tolerance."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Annotated, Any

import typer
from rich.console import Group, RenderableType
from rich.live import Live

from holdfast import AdminClient
from holdfast.errors import HoldfastError, InvalidArgument
from holdfast_cli.commands.cluster.backup import backup_values, recovery_lines
from holdfast_cli.connection import connection_of
from holdfast_cli.exit_codes import ExitCode
from holdfast_cli.options import AsJson
from holdfast_cli.output.cache_curve import hit_rate_text, hit_rate_value
from holdfast_cli.output.console import (
    counted,
    fields_of,
    human_bytes,
    human_time,
    out,
    print_json,
    rich_table,
    say,
    styled,
    table,
)
from holdfast_cli.output.durable_capacity import durable_lines, durable_values
from holdfast_cli.output.fault_tolerance import fault_tolerance_lines
from holdfast_cli.output.nodes import (
    GATEWAY_COLUMNS,
    MEMBER_COLUMNS,
    brief_node_table,
    gateway_rows,
    gateway_values,
    is_responsive,
    maintenance_lines,
    member_rows,
    member_values,
    node_table,
    node_values,
    version_lines,
)
from holdfast_cli.output.scans import data_lines, message_values
from holdfast_kvstore.cluster.survival import data_health
from holdfast_proto import meta_pb2 as pb

_ATTEMPTS = 3
_RETRY_S = 0.4
_JOB_COLUMNS = ("daemon", "job", "state", "last run (UTC)", "errors", "last error")


def status(
    context: typer.Context,
    watch: Annotated[
        bool, typer.Option("--watch", "-w", help="Refresh every second until Ctrl-C.")
    ] = False,
    jobs: Annotated[
        bool, typer.Option("--jobs", help="List the background jobs of every daemon instead.")
    ] = False,
    as_json: AsJson = False,
) -> None:
    """Show the cluster's daemons and their versions, capacity, hit rate and fault tolerance.

    The exit status is 6 if there is no leader, a node is sick, a metadata node is unreachable, a
    data node is down, out or unresponsive, a gateway has died or has a wrong clock, a paired site
    is down, or files are lost. A draining node that responds is healthy. With
    durable spaces, it warns about every node that uses 80 % or more of its durable capacity. A
    narrow terminal shows fewer columns; `holdfast node list` always shows all of them.

    Examples: [bold]holdfast status --watch[/], [bold]holdfast status --json | jq .nodes[/]
    """
    if watch and jobs:
        raise InvalidArgument("--jobs cannot be combined with --watch")
    with connection_of(context).admin() as admin:
        if watch and not as_json:
            _watch(admin)
            return
        found = confirmed_status(admin, is_healthy, with_jobs=jobs or as_json)
    if as_json:
        print_json(as_values(found))
    elif jobs:
        table(_JOB_COLUMNS, map(_job_row, _job_values(found)))
    else:
        _show(found)
    if not is_healthy(found):
        raise typer.Exit(ExitCode.UNHEALTHY)


def confirmed_status(
    admin: AdminClient, is_fine: Callable[[pb.StatusReply], bool], *, with_jobs: bool = False
) -> pb.StatusReply:
    """Returns the cluster's status, and asks again if `is_fine` rejects it. A healthy cluster can
    look unhealthy for a moment, as the Raft leader marks its peers inactive at each quorum
    check."""
    for _ in range(_ATTEMPTS - 1):
        found = admin.status(with_jobs=with_jobs)
        if is_fine(found):
            return found
        time.sleep(_RETRY_S)
    return admin.status(with_jobs=with_jobs)


def are_members_reachable(found: pb.StatusReply) -> bool:
    """Whether there is a leader that reaches every metadata node."""
    return found.leader_id != 0 and all(member.reachable for member in found.members)


def is_healthy(found: pb.StatusReply) -> bool:
    """Whether there is a leader, every node responds, and no problem is urgent."""
    return (
        are_members_reachable(found)
        and all(is_responsive(node) for node in found.nodes)
        and not any(problem.is_urgent for problem in found.problems)
    )


def as_values(found: pb.StatusReply) -> dict[str, Any]:
    """Returns the status as JSON values."""
    return {
        "cluster_id": found.cluster_id.hex(),
        **fields_of(found, "epoch group_count leader_id term commit_index applied_index level"),
        **fields_of(found, "level_max tenants spaces"),
        "recovery_mode": found.recovery.is_recovering,
        "backups": [backup_values(backup) for backup in found.backups],
        "hit_rate": hit_rate_value(found),
        "healthy": is_healthy(found),
        "data": data_health(found.survivals, found.scan),
        "scan": message_values(found.scan) if found.HasField("scan") else None,
        "problems": [
            {"check": it.check, "found": it.found, "advice": it.advice, "urgent": it.is_urgent}
            for it in found.problems
        ],
        "survivals": [message_values(each) for each in found.survivals],
        "durable": durable_values(found),
        "members": [member_values(member) for member in found.members],
        "nodes": [node_values(node) for node in found.nodes],
        "gateways": gateway_values(found),
        "jobs": _job_values(found),
    }


def _job_values(found: pb.StatusReply) -> list[dict[str, Any]]:
    return [
        {
            "daemon": f"{daemon.kind} {daemon.name}",
            **fields_of(job, "name state errors"),
            "last_run_at_ms": job.last_run_at_ms or None,
            "last_error": job.last_error or None,
            "last_error_at_ms": job.last_error_at_ms or None,
        }
        for daemon in found.daemon_jobs
        for job in daemon.jobs
    ]


def _job_row(job: dict[str, Any]) -> tuple[object, ...]:
    last_run = human_time(job["last_run_at_ms"]) if job["last_run_at_ms"] else "-"
    error = f"{human_time(job['last_error_at_ms'])} {job['last_error']}" if job["errors"] else "-"
    return job["daemon"], job["name"], job["state"], last_run, job["errors"], error


def _summary(found: pb.StatusReply) -> list[str]:
    loads = [node.load for node in found.nodes]
    used = human_bytes(sum(load.used_bytes for load in loads))
    capacity = human_bytes(sum(load.capacity_bytes for load in loads))
    lines = [
        f"{counted(found.tenants, 'tenant')}, {counted(found.spaces, 'space')}; {used} of "
        f"{capacity} used, hit rate {hit_rate_text(found)}",
        f"cluster {found.cluster_id.hex()}, map epoch {found.epoch}, {found.group_count} groups",
        f"feature level {found.level}",
    ]
    if found.level < found.level_max:
        lines[-1] += f": after an upgrade, `holdfast member raise-level` sets {found.level_max}"
    if not found.leader_id:
        lines.append("no leader: a majority of the metadata nodes must be running")
    lines += [f"{problem.found}: {problem.advice}" for problem in found.problems]
    lines += maintenance_lines(found)
    return [*lines, *recovery_lines(found), *data_lines(found), *fault_tolerance_lines(found)]


def terminal_view(found: pb.StatusReply, width: int) -> RenderableType:
    """Returns the status for a terminal of `width` columns."""
    nodes = rich_table(*node_table(found))
    members = rich_table(MEMBER_COLUMNS, member_rows(found.members))
    if is_brief := nodes.width > width:
        nodes = rich_table(*brief_node_table(found))
        members = rich_table(MEMBER_COLUMNS[:-1], [it[:-1] for it in member_rows(found.members)])
    return Group(
        *map(styled, _summary(found)),
        *durable_lines(found),
        *map(styled, version_lines(found) if is_brief else ()),
        "",
        members,
        "",
        nodes,
        *(("", rich_table(GATEWAY_COLUMNS, gateway_rows(found))) if found.gateways else ()),
    )


def _show(found: pb.StatusReply) -> None:
    if out.is_terminal:
        out.print(terminal_view(found, out.width), soft_wrap=False)
        return
    for line in (*map(styled, _summary(found)), *durable_lines(found)):
        say(line)
    table(MEMBER_COLUMNS, member_rows(found.members))
    table(*node_table(found))
    if found.gateways:
        table(GATEWAY_COLUMNS, gateway_rows(found))


def _watch(admin: AdminClient) -> None:
    if not out.is_terminal:
        while True:
            _show(confirmed_status(admin, are_members_reachable))
            time.sleep(1)
    with Live(_live_view(admin), console=out, auto_refresh=False) as live:
        while True:
            time.sleep(1)
            live.update(_live_view(admin), refresh=True)


def _live_view(admin: AdminClient) -> RenderableType:
    try:
        return terminal_view(confirmed_status(admin, are_members_reachable), out.width)
    except HoldfastError as error:
        return styled("no response: ", "red", error.message)
