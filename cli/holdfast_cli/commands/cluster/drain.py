"""Waits for a draining data node to become empty, and reports progress."""

from __future__ import annotations

import time
from collections.abc import Sequence

from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from holdfast import AdminClient
from holdfast.errors import DeadlineExceeded, FailedPrecondition, HoldfastError, NotFound
from holdfast_cli.output.console import out, say
from holdfast_cli.output.nodes import is_responsive
from holdfast_proto import meta_pb2 as pb

POLL_INTERVAL_S = 0.5
REPORT_INTERVAL_S = 5.0


def wait_until_empty(admin: AdminClient, node: int, deadline_s: float) -> None:
    """Returns once the node is empty.

    Raises NotFound if the node is removed meanwhile, FailedPrecondition if the drain is cancelled,
    and DeadlineExceeded, whose message names what the drain is waiting for.
    """
    end = time.monotonic() + deadline_s
    columns = (
        TextColumn("{task.description}"),
        BarColumn(),
        MofNCompleteColumn(),
        TextColumn("{task.fields[unit]}", markup=False),
        TimeElapsedColumn(),
    )
    lines = DrainLines(node)
    with Progress(*columns, console=out, disable=not out.is_terminal) as progress:
        task = progress.add_task(f"draining node {node}", total=None, unit="groups")
        most, left, waits = 0, None, ""
        while True:
            nodes = listed(admin)
            if nodes is not None:
                left, waits = left_on(nodes, node), waits_for(nodes, node)
            if left == 0:
                return
            if left is not None:
                most = max(most, left)
                progress.update(task, total=most, completed=most - left, unit=f"groups{waits}")
                line = lines.next(left, waits, time.monotonic())
                if line and not out.is_terminal:
                    say(line)
            if time.monotonic() > end:
                raise DeadlineExceeded(
                    f"node {node} still holds {left} groups after {deadline_s:g} s{waits}. The "
                    "drain continues; see `holdfast node list`"
                )
            time.sleep(POLL_INTERVAL_S)


class DrainLines:
    """Progress lines for output that is not a terminal, at most one every `REPORT_INTERVAL_S`."""

    def __init__(self, node: int) -> None:
        self._node = node
        self._reported: tuple[int, str] | None = None
        self._reported_at_s = 0.0

    def next(self, left: int, waits: str, now_s: float) -> str | None:
        """Returns the line to print, or None if nothing has changed or it is too soon."""
        if (left, waits) == self._reported:
            return None
        if self._reported is not None and now_s - self._reported_at_s < REPORT_INTERVAL_S:
            return None
        self._reported, self._reported_at_s = (left, waits), now_s
        return f"draining node {self._node}: {left} groups left{waits}"


def listed(admin: AdminClient) -> Sequence[pb.NodeInfo] | None:
    """Returns the data nodes, or None if the call failed with a retryable error."""
    try:
        return admin.list_nodes().nodes
    except HoldfastError as error:
        if error.retryable:
            return None
        raise


def left_on(nodes: Sequence[pb.NodeInfo], node: int) -> int | None:
    """Returns how many groups the node still holds or serves, and at least 1 while it has blocks.
    Returns None if the node has no groups and has not reported its number of blocks yet."""
    for found in nodes:
        if found.id == node:
            if found.state in (pb.NODE_STATE_UP, pb.NODE_STATE_DOWN):
                raise FailedPrecondition(f"the drain of node {node} was cancelled")
            held = max(found.groups + found.groups_to_move, 1 if found.load.blocks else 0)
            # The block count is in the load report. Do not wait for that if the node is out.
            is_known = found.HasField("load") or found.state == pb.NODE_STATE_OUT
            return held if held or is_known else None
    raise NotFound(f"node {node} was removed during the drain")


def waits_for(nodes: Sequence[pb.NodeInfo], node: int) -> str:
    """Returns what blocks the drain, as clauses to append to a message, or an empty string."""
    reasons = ""
    # Without a leader, no node has a load report, so every node would look unresponsive.
    is_known = any(found.HasField("load") for found in nodes)
    if is_known and any(found.id == node and not is_responsive(found) for found in nodes):
        reasons = (
            f", node {node} itself is unresponsive (restart it, or run `holdfast node remove "
            f"{node} --force` and lose the blocks that only it holds)"
        )
    full = [str(found.id) for found in nodes if found.durable_full and found.id != node]
    if full:
        reasons += (
            f", no durable capacity is left on node{'s' if full[1:] else ''} {', '.join(full)} "
            f"(add a data node, delete durable blocks, or `holdfast node undrain {node}`)"
        )
    down = [
        str(found.id)
        for found in nodes
        if found.state == pb.NODE_STATE_DOWN and found.groups_to_move and found.id != node
    ]
    if not down:
        return reasons
    return f"{reasons}, waiting for node{'s' if down[1:] else ''} {', '.join(down)}, down"
