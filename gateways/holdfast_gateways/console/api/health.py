"""Finds the problems in a cluster's status, and gives advice for each."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Literal

from holdfast_kvstore.policies import TIMES
from holdfast_proto import meta_pb2 as pb

_NAMED_MAX = 5
_LOW_CAPACITY = 0.8


@dataclass(frozen=True, slots=True)
class Finding:
    """One problem. It is critical if requests fail because of it."""

    severity: Literal["critical", "warning"]
    problem: str
    advice: str


def state_of(node: pb.NodeInfo) -> str:
    """Returns up, down, out or draining. The cluster never marks a draining node as down."""
    is_silent = node.HasField("load") and node.heartbeat_age_ms >= TIMES.down_after_ms
    if node.state == pb.NODE_STATE_DRAINING and is_silent:
        return "down"
    return pb.NodeState.Name(node.state).removeprefix("NODE_STATE_").lower()


def findings(status: pb.StatusReply) -> list[Finding]:
    """Returns the problems, the critical ones first."""
    if not status.leader_id:
        advice = "Start a majority of them. Until then, clients work only from their cached map."
        return [Finding("critical", "The metadata nodes have no leader.", advice)]
    found = [
        *_of_checks(status),
        *_of_members(status),
        *_of_nodes(status),
        *_of_redundancies(status),
    ]
    return sorted(found, key=lambda finding: finding.severity)


def _of_checks(status: pb.StatusReply) -> Iterator[Finding]:
    for each in status.problems:
        problem, advice = (f"{text[:1].upper()}{text[1:]}." for text in (each.found, each.advice))
        yield Finding("critical" if each.is_urgent else "warning", problem, advice.replace("`", ""))


def _of_members(status: pb.StatusReply) -> Iterator[Finding]:
    if lost := [str(member.id) for member in status.members if not member.reachable]:
        problem = f"{_subject('Metadata node', lost)} unreachable."
        yield Finding("warning", problem, "The cluster stops if it loses its majority.")


def _of_nodes(status: pb.StatusReply) -> Iterator[Finding]:
    if not status.nodes:
        yield Finding("critical", "No data node has joined.", "Start one: holdfast datanode.")
    for state, advice in (
        ("down", "Without a restart, other nodes take over after some time."),
        ("out", "Other nodes take over the data. Restart or remove what has failed."),
    ):
        if names := [_name(node) for node in status.nodes if state_of(node) == state]:
            yield Finding("warning", f"{_subject('Data node', names)} {state}.", advice)
    serving = [node for node in status.nodes if state_of(node) in ("up", "draining")]
    advice = "Add data nodes, or delete files and durable blocks."
    if full := [_name(node) for node in serving if node.durable_full]:
        yield Finding("critical", f"{_subject('Data node', full)} full.", advice)
    low = [
        _name(node)
        for node in serving
        if 0 < _LOW_CAPACITY * node.load.durable_capacity_bytes <= node.load.durable_used_bytes
        and not node.durable_full
    ]
    if low:
        yield Finding("warning", f"{_subject('Data node', low)} over 80 % full.", advice)


def _of_redundancies(status: pb.StatusReply) -> Iterator[Finding]:
    for each in status.survivals:
        if each.groups_lost:
            yield Finding(
                "critical" if each.failures else "warning",
                f"Data with redundancy {each.redundancy} is unreadable in {each.groups_lost} of "
                f"{status.group_count} groups.",
                "Bring the missing data nodes back.",
            )
    reduced = [it for it in status.survivals if it.hosts_now < it.failures and not it.groups_lost]
    if not reduced:
        return
    if any(node.load.chunks_to_rebuild for node in status.nodes):
        advice = "Repair is under way."
    elif any(each.hosts < each.failures for each in reduced):
        advice = "Add data nodes on further hosts."
    else:
        advice = "Take no further node down."
    names = ", ".join(each.redundancy for each in reduced)
    yield Finding("warning", f"Fault tolerance is reduced for {names}.", advice)


def _name(node: pb.NodeInfo) -> str:
    return f"{node.id} ({node.host})" if node.host else str(node.id)


def _subject(noun: str, names: Sequence[str]) -> str:
    if len(names) == 1:
        return f"{noun} {names[0]} is"
    rest = f" and {len(names) - _NAMED_MAX} more" if len(names) > _NAMED_MAX else ""
    return f"{noun}s {', '.join(names[:_NAMED_MAX])}{rest} are"
