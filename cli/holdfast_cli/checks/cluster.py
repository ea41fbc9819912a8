"""The checks of the cluster that need an operator's credentials."""

from __future__ import annotations

from holdfast import AdminClient
from holdfast_cli.checks.finding import Finding, fine, note, problem
from holdfast_cli.output.durable_capacity import durable_summary, durable_warnings
from holdfast_cli.output.fault_tolerance import fault_tolerance_lines, is_short
from holdfast_cli.output.nodes import maintenance_lines
from holdfast_cli.output.scans import time_left_text

_SUBJECT = "durable capacity"
_NEARLY_ALL_CONNECTIONS = 0.75
"""A node is reported once it uses this fraction of its connection limit. The report must come
before any refusal, and a node can refuse a tenant's connections from 82 % of the limit on."""
_RAISE_CONNECTIONS = (
    "raise the node's limit of open files (LimitNOFILE=), from which the default follows, or set a "
    "higher serving.connections_max; or lower the clients' connections_per_node"
)


def check_connections(admin: AdminClient) -> list[Finding]:
    """Returns one finding for each data node that is near its limit on connections, or has refused
    any. Raises the cluster's errors."""
    findings = []
    for node in admin.status().nodes:
        limit, refused = node.load.connections_max, node.load.connections_refused
        is_near = 0 < _NEARLY_ALL_CONNECTIONS * limit <= node.load.connections
        found = f"has {node.load.connections} of {limit} connections (serving.connections_max)"
        if refused:
            found += f", and has refused {refused} since it started"
        if is_near or refused:
            level = problem if is_near and refused else note
            findings.append(level(f"data node {node.id}", found, _RAISE_CONNECTIONS))
    return findings


def check_durable_capacity(admin: AdminClient) -> list[Finding]:
    """Returns a finding for each node that is short of durable capacity, or one summary if no node
    is. Returns [] if there are no durable spaces. Raises the cluster's errors."""
    found = admin.status()
    if not found.durable_spaces:
        return []
    findings = [
        (problem if warning.refuses_puts else note)(_SUBJECT, warning.found, warning.advice)
        for warning in durable_warnings(found)
    ]
    return findings or [fine(_SUBJECT, durable_summary(found))]


def check_problems(admin: AdminClient) -> list[Finding]:
    """Returns a finding for each problem in the cluster's status and each host in maintenance."""
    found = admin.status()
    return [
        (problem if each.is_urgent else note)(each.check.replace("_", " "), each.found, each.advice)
        for each in found.problems
    ] + [note("maintenance", line, "it ends by itself") for line in maintenance_lines(found)]


def check_redundancy(admin: AdminClient) -> list[Finding]:
    """Returns a finding for each redundancy scheme in use, and for each node that has chunks to
    rebuild. Raises the cluster's errors."""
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
            f"wait for the rebuild: {time_left_text([node.load])}",
        )
        for node in found.nodes
        if node.load.chunks_to_rebuild
    ]
