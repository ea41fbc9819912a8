"""What the spaces' redundancies survive now, where this machine may ask as an operator."""

from __future__ import annotations

from holdfast import AdminClient
from holdfast_cli.checks.finding import Finding, fine, note, problem
from holdfast_cli.output.fault_tolerance import fault_tolerance_lines, is_short


def check_redundancy(admin: AdminClient) -> list[Finding]:
    """One finding for each redundancy in use, and for each node that lacks a part of what it should
    hold. Raises what the cluster answers."""
    found = admin.status()
    findings = []
    for survival, line in zip(found.survivals, fault_tolerance_lines(found), strict=True):
        said = line.partition(": ")[2]
        subject = f"spaces of {survival.redundancy}"
        if survival.groups_lost and survival.failures:
            findings.append(problem(subject, said, "restart the nodes that are down, or add nodes"))
        elif is_short(survival):
            advice = "restart the nodes that are down, wait for rebuilds, or add nodes and hosts"
            findings.append(note(subject, said, advice))
        else:
            findings.append(fine(subject, said))
    return findings + [
        note(
            f"data node {node.id}",
            f"is rebuilding {node.load.chunks_to_rebuild} missing chunks or replicas",
            "wait for the rebuild; the node's `workers.rebuild_mib_per_s` limits its rate",
        )
        for node in found.nodes
        if node.load.chunks_to_rebuild
    ]
