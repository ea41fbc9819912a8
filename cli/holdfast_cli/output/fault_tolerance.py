"""Describes how many failures each redundancy scheme in use can tolerate right now."""

from __future__ import annotations

from holdfast_proto import meta_pb2 as pb


def fault_tolerance_lines(found: pb.StatusReply) -> list[str]:
    """Returns a line for each redundancy scheme in use, saying how many failures it survives."""
    down = {
        (node.rack, node.host or node.id)
        for node in found.nodes
        if node.state == pb.NODE_STATE_DOWN
    }
    racks = {node.rack for node in found.nodes}
    away = (pb.NODE_STATE_DOWN, pb.NODE_STATE_OUT)
    lacking = sum(it.state not in away and it.load.chunks_to_rebuild > 0 for it in found.nodes)
    return [
        _line(each, len(down), lacking, len(racks), found.group_count) for each in found.survivals
    ]


def is_short(survival: pb.Survival) -> bool:
    """Whether blocks tolerate fewer failures than their scheme promises, or are unreadable."""
    return (
        survival.hosts_now < survival.failures
        or survival.placed < survival.owners
        or survival.groups_lost > 0
    )


def _line(survival: pb.Survival, hosts_down: int, lacking: int, racks: int, groups: int) -> str:
    text = f"{survival.redundancy}: survives {_counted(survival.hosts, 'host failure')}"
    if survival.hosts < survival.failures:
        text += f" instead of {survival.failures}"
    if racks > 1:
        text += f", {_counted(survival.racks, 'rack failure')}"
    if survival.placed < survival.owners:
        kind = "shards" if survival.redundancy.startswith("ec:") else "copies"
        text += f", {survival.placed} of {survival.owners} {kind} placed"
    now = _now(survival, groups, "at least " if lacking else "")
    if now:
        causes = [f"{_counted(hosts_down, 'host')} down"] if hosts_down or not lacking else []
        causes += [f"{_counted(lacking, 'node')} rebuilding"] if lacking else []
        text += f" ({', '.join(causes)} now: {now})"
    return text


def _now(survival: pb.Survival, groups: int, bound: str) -> str:
    if survival.groups_lost:
        return f"blocks of {survival.groups_lost} of {groups} groups cannot be read"
    if survival.hosts_now != survival.hosts:
        return f"{bound}{survival.hosts_now} left"
    return ""


def _counted(count: int, what: str) -> str:
    return f"{count or 'no'} {what}{'' if count == 1 else 's'}"
